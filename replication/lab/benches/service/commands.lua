-- A script for wrk. Each request is a command for a random key, with a new UUIDv7 as its id.
-- The arguments are the kind of command, the first key, the number of keys, and a random seed.

local ffi = require("ffi")
ffi.cdef([[
    typedef struct { long seconds; long nanoseconds; } timespec;
    int clock_gettime(int clock, timespec *time);
]])
local CLOCK_REALTIME = 0
local time = ffi.new("timespec")

local body, first_key, key_count, seed
local sent = 0
local threads = {}
successes = 0
failures = 0

local bodies = {
    -- For etcd, these digits are Base64.
    put = function(key)
        return string.format('{"key":"%08d","value":"%08d%08d"}', key, seed, sent)
    end,
    book = function(key)
        return string.format('{"Book":{"item":"%08d","customer":"Ada"}}', key)
    end,
}

function setup(thread)
    table.insert(threads, thread)
end

function init(arguments)
    body = bodies[arguments[1]]
    first_key = tonumber(arguments[2])
    key_count = tonumber(arguments[3])
    seed = tonumber(arguments[4])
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
    local key = first_key + math.random(0, key_count - 1)
    local headers = { ["Content-Type"] = "application/json", ["Idempotency-Key"] = new_id() }
    return wrk.format("POST", nil, headers, body(key))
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
