//! Parses the requests that read or write keys.

use bytes::Bytes;

use crate::command::{Condition, ExpireIf, Expiry, Operation, Query, Set, Transfer, Unit};
use crate::keyspace::Timestamp;
use crate::reply::Error;
use crate::word::{float, integer, keyword, quote};

/// The longest time to live. It can be added to any time before the year 10,000.
const MAX_TTL_MILLIS: i64 = i64::MAX - 253_402_300_800_000;

pub fn parse(name: &str, args: &[Bytes]) -> Result<Operation, Error> {
    Ok(match (name, args) {
        ("ttl", [key]) => Operation::Ttl(key.clone(), Unit::Seconds),
        ("pttl", [key]) => Operation::Ttl(key.clone(), Unit::Millis),
        ("time", []) => Operation::Time,
        ("set", [key, data, options @ ..]) => set(name, key, data, options)?,
        ("setex", [key, time, data]) => set(name, key, data, &["ex".into(), time.clone()])?,
        ("psetex", [key, time, data]) => set(name, key, data, &["px".into(), time.clone()])?,
        ("getset", [key, data]) => set(name, key, data, &["get".into()])?,
        ("mset", _) => Operation::SetAll(pairs(name, args)?),
        ("msetnx" | "setnx", _) => Operation::SetAllIfAbsent(pairs(name, args)?),
        ("append", [key, data]) => Operation::Append(key.clone(), data.clone()),
        ("setrange", [key, offset, data]) => {
            let offset = u64::try_from(integer(offset)?).map_err(|_| Error::InvalidOffset)?;
            Operation::SetRange { key: key.clone(), offset, data: data.clone() }
        }
        ("setbit", [key, offset, value]) => {
            Operation::SetBit { key: key.clone(), offset: bit_offset(offset)?, bit: bit(value)? }
        }
        ("incr", [key]) => Operation::Increment(key.clone(), 1),
        ("decr", [key]) => Operation::Increment(key.clone(), -1),
        ("incrby", [key, amount]) => Operation::Increment(key.clone(), integer(amount)?),
        ("decrby", [key, amount]) => {
            let amount = integer(amount)?.checked_neg().ok_or(Error::DecrementOverflow)?;
            Operation::Increment(key.clone(), amount)
        }
        ("incrbyfloat", [key, amount]) => Operation::IncrementFloat(key.clone(), float(amount)?),
        ("expire" | "pexpire" | "expireat" | "pexpireat", [key, time, options @ ..]) => {
            let conditions = expire_conditions(options)?;
            let expiry = expiry(name, integer(time)?).ok_or_else(|| invalid_expiry(name))?;
            Operation::Expire(key.clone(), expiry, conditions)
        }
        ("persist", [key]) => Operation::Persist(key.clone()),
        ("getex", [key, options @ ..]) => get_expire(key, options)?,
        ("rename", [from, to]) => Operation::Rename(transfer(from, to)),
        ("renamenx", [from, to]) => Operation::RenameIfAbsent(transfer(from, to)),
        ("copy", [from, to, options @ ..]) => copy(transfer(from, to), options)?,
        ("del" | "unlink", _) | ("delex", [_]) => Operation::Delete(args.to_vec()),
        ("delex", [key, option, data]) if keyword(option) == "ifeq" => {
            Operation::DeleteIf(key.clone(), Condition::Equals(data.clone()))
        }
        ("getdel", [key]) => Operation::GetDelete(key.clone()),
        ("flushall" | "flushdb", []) => Operation::Flush,
        ("flushall" | "flushdb", [mode]) if matches!(&*keyword(mode), "sync" | "async") => {
            Operation::Flush
        }
        _ => Operation::Query(query(name, args)?),
    })
}

fn query(name: &str, args: &[Bytes]) -> Result<Query, Error> {
    Ok(match (name, args) {
        ("get", [key]) => Query::Get(key.clone()),
        ("mget", keys) => Query::GetAll(keys.to_vec()),
        ("getrange" | "substr", [key, start, end]) => {
            Query::GetRange { key: key.clone(), start: integer(start)?, end: integer(end)? }
        }
        ("getbit", [key, offset]) => {
            Query::GetBit { key: key.clone(), offset: bit_offset(offset)? }
        }
        ("exists" | "touch", keys) => Query::Exists(keys.to_vec()),
        ("strlen", [key]) => Query::Length(key.clone()),
        ("type", [key]) => Query::Type(key.clone()),
        ("expiretime", [key]) => Query::ExpireTime(key.clone(), Unit::Seconds),
        ("pexpiretime", [key]) => Query::ExpireTime(key.clone(), Unit::Millis),
        ("randomkey", []) => Query::RandomKey(fastrand::u64(..)),
        ("dbsize", []) => Query::Count,
        _ => return Err(Error::Syntax),
    })
}

/// One of several options that exclude each other.
struct Choice<T> {
    option: String,
    value: T,
}

/// Records an option. The same option may repeat.
fn choose<T>(choice: &mut Option<Choice<T>>, option: String, value: T) -> Result<(), Error> {
    if choice.as_ref().is_some_and(|chosen| chosen.option != option) {
        return Err(Error::Syntax);
    }
    *choice = Some(Choice { option, value });
    Ok(())
}

/// An option for the expiry. Its time is parsed last, since Redis reports errors of syntax first.
enum Lifetime {
    Time(Bytes),
    Fixed(Expiry),
}

impl Choice<Lifetime> {
    fn into_expiry(self, command: &str) -> Result<Expiry, Error> {
        let time = match self.value {
            Lifetime::Time(time) => integer(&time)?,
            Lifetime::Fixed(expiry) => return Ok(expiry),
        };
        if time <= 0 {
            return Err(invalid_expiry(command));
        }
        expiry(&self.option, time).ok_or_else(|| invalid_expiry(command))
    }
}

fn set(name: &str, key: &Bytes, data: &Bytes, options: &[Bytes]) -> Result<Operation, Error> {
    let mut condition = None;
    let mut lifetime = None;
    let mut get = false;
    let mut words = options.iter();
    while let Some(word) = words.next() {
        let option = keyword(word);
        let mut argument = || words.next().cloned().ok_or(Error::Syntax);
        match &*option {
            "nx" => choose(&mut condition, option, Condition::Absent)?,
            "xx" => choose(&mut condition, option, Condition::Present)?,
            "ifeq" => choose(&mut condition, option, Condition::Equals(argument()?))?,
            "ex" | "px" | "exat" | "pxat" => {
                choose(&mut lifetime, option, Lifetime::Time(argument()?))?;
            }
            "keepttl" => choose(&mut lifetime, option, Lifetime::Fixed(Expiry::Keep))?,
            "get" => get = true,
            _ => return Err(Error::Syntax),
        }
    }
    let expiry = match lifetime {
        Some(lifetime) => lifetime.into_expiry(name)?,
        None => Expiry::Never,
    };
    let condition = condition.map(|condition| condition.value);
    Ok(Operation::Set(Set { key: key.clone(), data: data.clone(), condition, expiry, get }))
}

fn get_expire(key: &Bytes, options: &[Bytes]) -> Result<Operation, Error> {
    let mut lifetime = None;
    let mut words = options.iter();
    while let Some(word) = words.next() {
        let option = keyword(word);
        let value = match &*option {
            "ex" | "px" | "exat" | "pxat" => {
                Lifetime::Time(words.next().cloned().ok_or(Error::Syntax)?)
            }
            "persist" => Lifetime::Fixed(Expiry::Never),
            _ => return Err(Error::Syntax),
        };
        choose(&mut lifetime, option, value)?;
    }
    let expiry = match lifetime {
        Some(lifetime) => lifetime.into_expiry("getex")?,
        None => Expiry::Keep,
    };
    Ok(Operation::GetExpire(key.clone(), expiry))
}

/// Interprets a time by the name of its command or option. `P…` means milliseconds, and `…AT` means
/// since 1970. Returns `None` if the time is out of range.
fn expiry(name: &str, time: i64) -> Option<Expiry> {
    let unit = if name.starts_with('p') { Unit::Millis } else { Unit::Seconds };
    let millis = time.checked_mul(unit.millis())?;
    if name.ends_with("at") {
        return Some(Expiry::At(Timestamp(millis)));
    }
    (millis <= MAX_TTL_MILLIS).then_some(Expiry::AfterMillis(millis))
}

fn invalid_expiry(command: &str) -> Error {
    Error::InvalidExpiry(command.to_owned())
}

fn expire_conditions(options: &[Bytes]) -> Result<Vec<ExpireIf>, Error> {
    let mut conditions = Vec::new();
    for option in options {
        let condition = match &*keyword(option) {
            "nx" => ExpireIf::Persistent,
            "xx" => ExpireIf::Volatile,
            "gt" => ExpireIf::Later,
            "lt" => ExpireIf::Earlier,
            _ => return Err(Error::UnsupportedOption(quote(option))),
        };
        if !conditions.contains(&condition) {
            conditions.push(condition);
        }
    }
    if conditions.contains(&ExpireIf::Persistent) && conditions.len() > 1 {
        return Err(Error::NxWithOtherOption);
    }
    if conditions.contains(&ExpireIf::Later) && conditions.contains(&ExpireIf::Earlier) {
        return Err(Error::GtWithLt);
    }
    Ok(conditions)
}

fn transfer(from: &Bytes, to: &Bytes) -> Transfer {
    Transfer { from: from.clone(), to: to.clone() }
}

fn copy(transfer: Transfer, options: &[Bytes]) -> Result<Operation, Error> {
    let mut replaces = false;
    let mut words = options.iter();
    while let Some(option) = words.next() {
        match &*keyword(option) {
            "replace" => replaces = true,
            "db" => {
                let index = words.next().ok_or(Error::Syntax)?;
                if integer(index)? != 0 {
                    return Err(Error::UnknownDatabase);
                }
            }
            _ => return Err(Error::Syntax),
        }
    }
    if transfer.from == transfer.to {
        return Err(Error::SameKey);
    }
    Ok(if replaces { Operation::Copy(transfer) } else { Operation::CopyIfAbsent(transfer) })
}

fn bit_offset(word: &[u8]) -> Result<u32, Error> {
    match integer(word).map(u32::try_from) {
        Ok(Ok(offset)) => Ok(offset),
        _ => Err(Error::InvalidBitOffset),
    }
}

fn bit(word: &[u8]) -> Result<bool, Error> {
    match word {
        b"0" => Ok(false),
        b"1" => Ok(true),
        _ => Err(Error::InvalidBit),
    }
}

fn pairs(name: &str, args: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let pairs = args.chunks(2).map(|pair| match pair {
        [key, data] => Ok((key.clone(), data.clone())),
        _ => Err(Error::Arity(name.into())),
    });
    pairs.collect()
}
