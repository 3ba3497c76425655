//! Text files as people save them.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Reads a file of at most `max_mebibytes`.
///
/// # Errors
///
/// If the file cannot be read, or is larger. The limit also ends the read of a device such as
/// `/dev/zero`.
pub fn read_file(path: &Path, max_mebibytes: usize) -> io::Result<Vec<u8>> {
    let max_bytes = max_mebibytes << 20;
    let mut content = Vec::new();
    File::open(path)?.take(max_bytes as u64 + 1).read_to_end(&mut content)?;
    if content.len() > max_bytes {
        let message = format!("it is larger than {max_mebibytes} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(content)
}

/// Removes the white space around each line of PEM, and a byte order mark before it.
///
/// The parser of rustls does not recognize `-----BEGIN` after a mark, and silently skips that
/// section. It also refuses a tab at the end of that line. Any line can have a mark if files were
/// concatenated.
pub fn trim_pem(pem: &[u8]) -> Vec<u8> {
    let mark = "\u{feff}".as_bytes();
    let lines: Vec<&[u8]> =
        pem.split(|&byte| byte == b'\n').map(|line| line.trim_prefix(mark).trim_ascii()).collect();
    lines.join(&b'\n')
}
