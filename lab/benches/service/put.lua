-- A script for wrk. Each request puts a new value, with a new UUIDv7 as its id.
-- The arguments are the first key, the number of keys, and a random seed.

local ffi = require("ffi")
ffi.cdef([[
    typedef struct { long seconds; long nanoseconds; } timespec;
    int clock_gettime(int clock, timespec *time);
]])
local CLOCK_REALTIME = 0
local time = ffi.new("timespec")

local first_key, key_count, seed
local sent = 0
local threads = {}
successes = 0
failures = 0

function setup(thread)
    table.insert(threads, thread)
end

function init(arguments)
    first_key = tonumber(arguments[1])
    key_count = tonumber(arguments[2])
    seed = tonumber(arguments[3])
    math.randomseed(seed)
end

local function new_id()
    ffi.C.clock_gettime(CLOCK_REALTIME, time)
    local millis = tonumber(time.seconds) * 1000 + math.floor(tonumber(time.nanoseconds) / 1e6)
    local high = math.floor(millis / 0x10000)
    local low = millis % 0x10000
    -- The random part comes first, so that the ids of a millisecond are out of order, as those of real clients are.
    return string.format("%08x-%04x-7%03x-8%03x-%012x", high, low, math.random(0, 0xfff), seed % 0x1000, sent)
end

function request()
    sent = sent + 1
    -- For etcd, these digits are Base64.
    local key = first_key + math.random(0, key_count - 1)
    local body = string.format('{"key":"%08d","value":"%08d%08d"}', key, seed, sent)
    local headers = { ["Content-Type"] = "application/json", ["Idempotency-Key"] = new_id() }
    return wrk.format("POST", nil, headers, body)
end

function response(status)
    if status == 200 then
        successes = successes + 1
    else
        failures = failures + 1
    end
end

function done(summary)
    local thread = threads[1]
    local errors = summary.errors
    local all_failures = thread:get("failures") + errors.connect + errors.read + errors.write
    local line = '{"successes": %d, "failures": %d, "micros": %d}'
    print(line:format(thread:get("successes"), all_failures, summary.duration))
end
