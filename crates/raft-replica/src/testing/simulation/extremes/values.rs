//! Replaces one value in an encoded command, without knowing its type.

use std::ptr;

use fastrand::Rng;
use rmpv::Value;

/// The limits of each type, and the numbers around zero. The decoder of the command refuses those that do not fit.
const UNSIGNED: [u64; 6] = [0, 1, u8::MAX as u64, u16::MAX as u64, u32::MAX as u64, u64::MAX];
const SIGNED: [i64; 9] = [
    -1,
    i8::MIN as i64,
    i8::MAX as i64,
    i16::MIN as i64,
    i16::MAX as i64,
    i32::MIN as i64,
    i32::MAX as i64,
    i64::MIN,
    i64::MAX,
];

/// NaN and the infinities are missing, because a service refuses them.
const SINGLES: [f32; 5] = [0.0, -1.0, f32::MIN_POSITIVE, f32::MIN, f32::MAX];
const DOUBLES: [f64; 5] = [0.0, -1.0, f64::MIN_POSITIVE, f64::MIN, f64::MAX];

/// The length of a long text does not fit into a `u16`, and that of a long sequence not into a `u8`.
const LONG_BYTES: usize = 66_000;
const LONG_ELEMENTS: usize = 300;

/// A sequence up to this length is also shortened by each single element.
const FEW_ELEMENTS: usize = 16;

/// A command as MessagePack values. Its *parts* are the command itself and all values within it, outermost first.
/// The keys of maps are not parts.
pub(super) struct CommandTree(Value);

impl CommandTree {
    pub(super) fn decode(mut command: &[u8]) -> Self {
        Self(rmpv::decode::read_value(&mut command).expect("a command is MessagePack"))
    }

    /// Returns the command with an extreme value in a random part.
    pub(super) fn extreme_variant(&self, random: &mut Rng) -> Vec<u8> {
        let parts = self.parts();
        let part = parts[random.usize(..parts.len())];
        self.encode_with(part, &extreme(part, random))
    }

    /// Returns the command with each simpler value for a part, or `None` if it has fewer parts.
    pub(super) fn shorter_variants(&self, part: usize) -> Option<Vec<Vec<u8>>> {
        let part = *self.parts().get(part)?;
        Some(simpler(part).iter().map(|value| self.encode_with(part, value)).collect())
    }

    fn parts(&self) -> Vec<&Value> {
        let mut parts = vec![&self.0];
        let mut next = 0;
        while let Some(&part) = parts.get(next) {
            match part {
                Value::Array(elements) => parts.extend(elements),
                Value::Map(entries) => parts.extend(entries.iter().map(|(_, value)| value)),
                _ => {}
            }
            next += 1;
        }
        parts
    }

    fn encode_with(&self, part: &Value, replacement: &Value) -> Vec<u8> {
        let mut bytes = Vec::new();
        let command = replace(&self.0, part, replacement);
        rmpv::encode::write_value(&mut bytes, &command).expect("a vector takes all bytes");
        bytes
    }
}

/// Copies a value, and replaces one of its parts.
fn replace(value: &Value, part: &Value, replacement: &Value) -> Value {
    if ptr::eq(value, part) {
        return replacement.clone();
    }
    let copy = |inner| replace(inner, part, replacement);
    match value {
        Value::Array(elements) => Value::Array(elements.iter().map(copy).collect()),
        Value::Map(entries) => {
            Value::Map(entries.iter().map(|(key, value)| (key.clone(), copy(value))).collect())
        }
        _ => value.clone(),
    }
}

/// Returns an extreme value of the same kind. Any value may be the content of an `Option`, so it may also become nil.
fn extreme(value: &Value, random: &mut Rng) -> Value {
    match value {
        Value::Nil => any_value(random),
        _ if random.u8(..8) == 0 => Value::Nil,
        Value::Boolean(value) => Value::Boolean(!value),
        // This may be a `u128` or an `i128`, whose largest values are bytes.
        Value::Integer(_) if random.u8(..8) == 0 => {
            Value::Binary(binary(size_of::<u128>(), random))
        }
        Value::Integer(_) => integer(random),
        Value::F32(_) => Value::F32(choose(&SINGLES, random)),
        Value::F64(_) => Value::F64(choose(&DOUBLES, random)),
        Value::String(_) => Value::from(text(random)),
        Value::Binary(bytes) => Value::Binary(binary(bytes.len(), random)),
        Value::Array(elements) => {
            let length = choose(&[0, 1, LONG_ELEMENTS], random);
            Value::Array(elements.iter().cycle().take(length).cloned().collect())
        }
        // Most maps are structs or variants, so this is the only change to their keys.
        Value::Map(entries) => match entries.first() {
            Some((key, value)) if random.bool() => {
                Value::Map(vec![(extreme(key, random), value.clone())])
            }
            _ => Value::Map(Vec::new()),
        },
        Value::Ext(..) => value.clone(),
    }
}

/// Guesses the content of an `Option` that is `None`.
fn any_value(random: &mut Rng) -> Value {
    match random.u8(..8) {
        0 => Value::Boolean(random.bool()),
        1 => Value::Array(Vec::new()),
        2 => Value::Map(Vec::new()),
        3 | 4 => Value::from(text(random)),
        _ => integer(random),
    }
}

fn integer(random: &mut Rng) -> Value {
    if random.bool() { choose(&UNSIGNED, random).into() } else { choose(&SIGNED, random).into() }
}

fn text(random: &mut Rng) -> String {
    // `€` takes three bytes, so cutting such a text at a byte usually panics.
    match random.u8(..16) {
        0..4 => String::new(),
        4..6 => " ".to_owned(),
        6..8 => "€".to_owned(),
        8..11 => "€".repeat(30),
        11 => "€".repeat(LONG_BYTES / 3),
        // Ids are often numbers in strings.
        _ => integer(random).to_string(),
    }
}

fn binary(length: usize, random: &mut Rng) -> Vec<u8> {
    // Many types, such as hashes, accept only one length.
    let length = if random.u8(..16) == 0 { LONG_BYTES } else { choose(&[0, length], random) };
    vec![choose(&[0x00, 0x7f, 0x80, 0xff], random); length]
}

fn choose<T: Copy>(values: &[T], random: &mut Rng) -> T {
    values[random.usize(..values.len())]
}

/// Returns values that could take the place of this one with fewer bytes, the simplest first.
fn simpler(value: &Value) -> Vec<Value> {
    let mut values = vec![Value::Nil];
    match value {
        Value::Integer(_) => values.extend([Value::from(0), Value::from(1)]),
        Value::String(text) => {
            let characters: Vec<char> = text.as_str().unwrap_or_default().chars().collect();
            values.extend(excerpts(&characters).iter().map(|part| String::from_iter(part).into()));
        }
        Value::Binary(bytes) => values.extend(excerpts(bytes).into_iter().map(Value::Binary)),
        Value::Array(elements) => values.extend(excerpts(elements).into_iter().map(Value::Array)),
        Value::Map(entries) => values.extend(excerpts(entries).into_iter().map(Value::Map)),
        _ => {}
    }
    values
}

/// Returns an empty sequence, each half of this one, and a short one without each of its elements.
fn excerpts<T: Clone>(elements: &[T]) -> Vec<Vec<T>> {
    let (first, second) = elements.split_at(elements.len() / 2);
    let mut excerpts = vec![Vec::new(), first.to_vec(), second.to_vec()];
    if elements.len() <= FEW_ELEMENTS {
        for position in 0..elements.len() {
            excerpts.push([&elements[..position], &elements[position + 1..]].concat());
        }
    }
    excerpts
}
