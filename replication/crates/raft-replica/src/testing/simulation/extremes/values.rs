//! Replaces one value in an encoded command, without knowing its type.

use std::ptr;

use fastrand::Rng;
use rmpv::Value;

/// Extreme integers: the limits of each integer type, and the numbers around zero. A number that is
/// out of range for its field does no harm, because the command then fails to decode and is
/// skipped.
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

/// Extreme floats. NaN and the infinities are left out, because a service refuses commands that
/// contain them.
const SINGLES: [f32; 5] = [0.0, -1.0, f32::MIN_POSITIVE, f32::MIN, f32::MAX];
const DOUBLES: [f64; 5] = [0.0, -1.0, f64::MIN_POSITIVE, f64::MIN, f64::MAX];

/// The lengths of long values. They are chosen so that the length of a text overflows a `u16`, and
/// the length of a sequence overflows a `u8`.
const LONG_BYTES: usize = 66_000;
const LONG_ELEMENTS: usize = 300;

/// If a sequence has at most this many elements, shrinking also tries to remove each element
/// individually.
const FEW_ELEMENTS: usize = 16;

/// A command as MessagePack values. Its *parts* are the command itself and all values within it,
/// outermost first. The keys of maps are not parts.
pub(super) struct CommandTree(Value);

impl CommandTree {
    pub(super) fn decode(mut command: &[u8]) -> Self {
        Self(rmpv::decode::read_value(&mut command).expect("a command is MessagePack"))
    }

    /// Returns the encoding of the command, with one randomly chosen part replaced by an extreme
    /// value.
    pub(super) fn extreme_variant(&self, random: &mut Rng) -> Vec<u8> {
        let parts = self.parts();
        let part = parts[random.usize(..parts.len())];
        self.encode_with(part, &extreme(part, random))
    }

    /// Returns encoded variants of the command, in which the part with the number `part` is
    /// replaced by various simpler values. Returns `None` if the command has no part with that
    /// number.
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

/// Returns a copy of `value` in which `part` is replaced. `part` is identified by its address, so
/// it must be a reference into `value`.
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

/// Returns an extreme value of the same kind as `value`. Sometimes it returns nil instead, because
/// any value might be the content of an `Option`, and nil encodes `None`.
fn extreme(value: &Value, random: &mut Rng) -> Value {
    match value {
        Value::Nil => any_value(random),
        _ if random.u8(..8) == 0 => Value::Nil,
        Value::Boolean(value) => Value::Boolean(!value),
        // The field may be a `u128` or an `i128`, whose largest values are encoded as 16 bytes of
        // binary data.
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
        // Most maps encode structs or enum variants, whose keys cannot be changed without breaking
        // the decoding. So keys are varied only here, by reducing the map to one entry with an
        // extreme key.
        Value::Map(entries) => match entries.first() {
            Some((key, value)) if random.bool() => {
                Value::Map(vec![(extreme(key, random), value.clone())])
            }
            _ => Value::Map(Vec::new()),
        },
        Value::Ext(..) => value.clone(),
    }
}

/// Returns a value of a random kind to replace nil. Nil usually encodes `None`, which does not
/// reveal the type inside the `Option`, so that type must be guessed.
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
    // `€` takes three bytes in UTF-8, so code that slices such a text at an arbitrary byte offset
    // usually panics.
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
    // Often keep the original length, because many types, such as hashes, cannot be decoded from
    // any other.
    let length = if random.u8(..16) == 0 { LONG_BYTES } else { choose(&[0, length], random) };
    vec![choose(&[0x00, 0x7f, 0x80, 0xff], random); length]
}

fn choose<T: Copy>(values: &[T], random: &mut Rng) -> T {
    values[random.usize(..values.len())]
}

/// Returns the candidates that shrinking tries in place of `value`, simplest first.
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

/// Returns shorter versions of a sequence: the empty sequence, the first half and the second half.
/// For a short sequence, the result also includes each version that leaves out one element.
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
