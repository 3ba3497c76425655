//! Parses the requests that read or write keys.

use bytes::Bytes;

use crate::command::{Condition, ExpireIf, Expiry, Operation, Query, Set, Unit};
use crate::keyspace::Timestamp;
use crate::reply::Error;
use crate::word::{integer, keyword};

pub fn parse(name: &str, args: &[Bytes]) -> Result<Operation, Error> {
    Ok(match (name, args) {
        ("get", [key]) => Operation::Query(Query::Get(key.clone())),
        ("mget", keys) => Operation::Query(Query::GetAll(keys.to_vec())),
        ("exists", keys) => Operation::Query(Query::Exists(keys.to_vec())),
        ("strlen", [key]) => Operation::Query(Query::Length(key.clone())),
        ("type", [key]) => Operation::Query(Query::Type(key.clone())),
        ("dbsize", []) => Operation::Query(Query::Count),
        ("ttl", [key]) => Operation::Ttl(key.clone(), Unit::Seconds),
        ("pttl", [key]) => Operation::Ttl(key.clone(), Unit::Millis),
        ("set", [key, data, options @ ..]) => set(key, data, options)?,
        ("setex", [key, time, data]) => set(key, data, &["ex".into(), time.clone()])?,
        ("psetex", [key, time, data]) => set(key, data, &["px".into(), time.clone()])?,
        ("getset", [key, data]) => set(key, data, &["get".into()])?,
        ("mset", _) => Operation::SetAll(pairs(name, args)?),
        ("msetnx" | "setnx", _) => Operation::SetAllIfAbsent(pairs(name, args)?),
        ("incr", [key]) => Operation::Increment(key.clone(), 1),
        ("decr", [key]) => Operation::Increment(key.clone(), -1),
        ("incrby", [key, amount]) => Operation::Increment(key.clone(), integer(amount)?),
        ("decrby", [key, amount]) => Operation::Increment(
            key.clone(),
            integer(amount)?.checked_neg().ok_or(Error::Overflow)?,
        ),
        ("expire" | "pexpire" | "expireat" | "pexpireat", [key, time, options @ ..]) => {
            let conditions = expire_conditions(options)?;
            Operation::Expire(key.clone(), expiry(name, integer(time)?)?, conditions)
        }
        ("persist", [key]) => Operation::Persist(key.clone()),
        ("del" | "unlink", _) | ("delex", [_]) => Operation::Delete(args.to_vec()),
        ("delex", [key, option, data]) if keyword(option) == "ifeq" => {
            Operation::DeleteIf(key.clone(), Condition::Equals(data.clone()))
        }
        ("getdel", [key]) => Operation::GetDelete(key.clone()),
        ("flushall" | "flushdb", []) => Operation::Flush,
        ("flushall" | "flushdb", [mode]) if matches!(&*keyword(mode), "sync" | "async") => {
            Operation::Flush
        }
        _ => return Err(Error::Syntax),
    })
}

fn set(key: &Bytes, data: &Bytes, options: &[Bytes]) -> Result<Operation, Error> {
    let mut condition = None;
    let mut lifetime = None;
    let mut get = false;
    let mut words = options.iter();
    while let Some(option) = words.next().map(|word| keyword(word)) {
        let mut argument = || words.next().cloned().ok_or(Error::Syntax);
        match &*option {
            "nx" => choose(&mut condition, option, Condition::Absent)?,
            "xx" => choose(&mut condition, option, Condition::Present)?,
            "ifeq" => choose(&mut condition, option, Condition::Equals(argument()?))?,
            "ex" | "px" | "exat" | "pxat" => choose(&mut lifetime, option, Some(argument()?))?,
            "keepttl" => choose(&mut lifetime, option, None)?,
            "get" => get = true,
            _ => return Err(Error::Syntax),
        }
    }
    let expiry = match lifetime {
        None => None,
        Some((_, None)) => Some(Expiry::Keep),
        Some((option, Some(time))) => match integer(&time)? {
            time @ 1.. => Some(expiry(&option, time)?),
            _ => return Err(Error::InvalidExpiry),
        },
    };
    let condition = condition.map(|(_, condition)| condition);
    Ok(Operation::Set(Set { key: key.clone(), data: data.clone(), condition, expiry, get }))
}

/// Records one of several options that exclude each other. The same option may repeat.
fn choose<T>(choice: &mut Option<(String, T)>, option: String, value: T) -> Result<(), Error> {
    if choice.as_ref().is_some_and(|(chosen, _)| *chosen != option) {
        return Err(Error::Syntax);
    }
    *choice = Some((option, value));
    Ok(())
}

/// Interprets a time by the name of its command or option. `P…` means milliseconds, and `…AT` means since 1970.
fn expiry(name: &str, time: i64) -> Result<Expiry, Error> {
    let unit = if name.starts_with('p') { Unit::Millis } else { Unit::Seconds };
    let millis = time.checked_mul(unit.millis()).ok_or(Error::InvalidExpiry)?;
    Ok(if name.ends_with("at") {
        Expiry::At(Timestamp(millis))
    } else {
        Expiry::AfterMillis(millis)
    })
}

fn expire_conditions(options: &[Bytes]) -> Result<Vec<ExpireIf>, Error> {
    use ExpireIf::{Earlier, Later, Persistent, Volatile};

    let conditions = options.iter().map(|option| match &*keyword(option) {
        "nx" => Ok(Persistent),
        "xx" => Ok(Volatile),
        "gt" => Ok(Later),
        "lt" => Ok(Earlier),
        _ => Err(Error::Syntax),
    });
    let conditions: Vec<_> = conditions.collect::<Result<_, _>>()?;
    let conflicts =
        [[Persistent, Volatile], [Persistent, Later], [Persistent, Earlier], [Later, Earlier]];
    if conflicts.iter().any(|pair| pair.iter().all(|condition| conditions.contains(condition))) {
        return Err(Error::Syntax);
    }
    Ok(conditions)
}

fn pairs(name: &str, args: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let pairs = args.chunks(2).map(|pair| match pair {
        [key, data] => Ok((key.clone(), data.clone())),
        _ => Err(Error::Arity(name.into())),
    });
    pairs.collect()
}
