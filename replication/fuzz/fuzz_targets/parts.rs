//! Splits an input into parts. Unlike a length, a separator stays correct when the fuzzer inserts
//! or removes bytes.

const SEPARATOR: &[u8] = b"\n--\n";

pub fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(end) = input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        parts.push(&input[..end]);
        input = &input[end + SEPARATOR.len()..];
    }
    parts.push(input);
    parts
}
