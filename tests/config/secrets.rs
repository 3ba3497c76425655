//! Keys as strings, in files and in the configuration.

use std::assert_matches;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use raft_cluster::{
    Config, KeyError, KeyFileError, Pid, PublicKey, SecretKey, Server, ServerEntry, StartError,
};

use serde_json::json;

/// Two pairs of secret and public keys from RFC 8032, §7.1.
const PAIRS: [(&str, &str); 2] = [
    (
        "-----BEGIN PRIVATE KEY-----\n\
         MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g\n\
         -----END PRIVATE KEY-----",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    ),
    (
        "-----BEGIN PRIVATE KEY-----\n\
         MC4CAQAwBQYDK2VwBCIEIEzNCJso/5banbbDRuwRTg9bijGfNaumJNqM9u1PuKb7\n\
         -----END PRIVATE KEY-----",
        "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
    ),
];

/// A secret part of the first key.
const SECRET_PART: &str = "hsZ3v/VpguoRK9JLs";

#[test]
fn a_secret_key_has_one_public_key() {
    for (secret, public) in PAIRS {
        let key = secret.parse::<SecretKey>().unwrap().public_key();
        assert_eq!(key.to_string(), public);
        assert_eq!(public.parse::<PublicKey>(), Ok(key));
    }
    let first = SecretKey::generate().unwrap().public_key();
    let second = SecretKey::generate().unwrap().public_key();
    assert_ne!(first, second);
}

#[test]
fn invalid_keys_are_rejected_with_the_position() {
    let (_, key) = PAIRS[0];
    let with = |at: usize, text: &str| {
        let mut wrong = key.to_owned();
        wrong.replace_range(at..at + 1, text);
        wrong
    };
    let refusal = |text: &str| text.parse::<PublicKey>().unwrap_err();
    assert_matches!(refusal(""), KeyError::WrongLength { found: 0, .. });
    assert_matches!(refusal(&key[1..]), KeyError::WrongLength { found: 63, .. });
    assert_matches!(refusal(&format!("{key}\n")), KeyError::WrongLength { found: 65, .. });
    assert_matches!(refusal(&with(0, "+")), KeyError::NotHex { position: 1, .. });
    assert_matches!(refusal(&with(7, "g")), KeyError::NotHex { position: 8, .. });
    assert_matches!(refusal(&with(63, "é")), KeyError::NotHex { position: 64, .. });
}

#[test]
fn a_saved_key_is_private_and_never_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("server.key");
    let key = SecretKey::generate().unwrap();
    key.save(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    assert_eq!(SecretKey::load(&path).unwrap().public_key(), key.public_key());

    let error = SecretKey::generate().unwrap().save(&path).unwrap_err();
    assert_matches!(error, KeyFileError::Exists { .. });
    assert_eq!(SecretKey::load(&path).unwrap().public_key(), key.public_key());
    let error = key.save(folder.path().join("no/such/folder")).unwrap_err();
    assert_matches!(error, KeyFileError::Write { .. });
}

#[test]
fn a_key_file_that_others_can_access_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("server.key");
    SecretKey::generate().unwrap().save(&path).unwrap();
    for mode in [0o644, 0o640, 0o604, 0o660, 0o602] {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let error = SecretKey::load(&path).unwrap_err();
        assert_matches!(error, KeyFileError::TooOpen { .. });
        for words in [path.to_str().unwrap(), "chmod 600", &format!("{mode:03o}")] {
            assert!(error.to_string().contains(words), "{words:?} is not in: {error}");
        }
    }
    fs::set_permissions(&path, Permissions::from_mode(0o400)).unwrap();
    SecretKey::load(&path).unwrap();
}

/// Saves this text as a private file, and loads it.
fn load(text: &[u8]) -> Result<SecretKey, KeyFileError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    SecretKey::load(&file)
}

#[test]
fn a_key_loads_as_editors_and_tools_save_it() {
    let (secret, public) = PAIRS[0];
    let body = format!("{}\n", "A".repeat(64)).repeat(30);
    let certificate = format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n");
    for text in [
        secret.to_owned(),
        format!("{secret}\n"),
        secret.replace('\n', "\r\n"),
        secret.replace('\n', "\r"),
        secret.replace('\n', "\t\n"),
        format!("\u{feff}{secret}"),
        format!("{}{secret}", certificate.repeat(3)),
        format!("{certificate}\u{feff}{secret}"),
    ] {
        assert_eq!(load(text.as_bytes()).expect(&text).public_key().to_string(), public);
        assert_eq!(text.parse::<SecretKey>().expect(&text).public_key().to_string(), public);
    }
    let behind_latin_1 = [b"# M\xfcller\n", secret.as_bytes()].concat();
    assert_eq!(load(&behind_latin_1).unwrap().public_key().to_string(), public);
}

#[test]
fn a_key_file_above_1_mib_is_refused() {
    let (secret, public) = PAIRS[0];
    let mut text = format!("{secret}\n").into_bytes();
    text.resize(1 << 20, b'#');
    assert_eq!(load(&text).unwrap().public_key().to_string(), public);
    text.push(b'#');
    let error = load(&text).unwrap_err();
    assert!(error.to_string().contains("is larger than 1 MiB"), "{error}");
}

#[test]
fn a_key_file_holds_an_ed25519_key_in_pem() {
    let (secret, public) = PAIRS[0];
    let x25519 = secret.replace("K2Vw", "K2Vu");
    for text in ["", public, &secret[..80], &x25519] {
        let error = load(text.as_bytes()).unwrap_err();
        assert_matches!(error, KeyFileError::NotAKey { .. });
        assert!(!format!("{error:?}").contains(SECRET_PART), "{error}");
    }
    assert!(load(b"\n").unwrap_err().to_string().contains("it is empty"));
    let utf_16: Vec<u8> = secret.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let error = load(&[b"\xff\xfe", &utf_16[..]].concat()).unwrap_err();
    assert_matches!(error, KeyFileError::Read { .. });
    assert!(format!("{error:?}").contains("UTF-8"), "{error:?}");

    let folder = tempfile::tempdir().unwrap();
    for unreadable in [folder.path(), &folder.path().join("none")] {
        let error = SecretKey::load(unreadable).unwrap_err();
        let read = matches!(error, KeyFileError::Read { .. } | KeyFileError::TooOpen { .. });
        assert!(read, "{error}");
    }
}

#[test]
fn a_secret_key_is_never_shown() {
    let (secret, _) = PAIRS[0];
    let key: SecretKey = secret.parse().unwrap();
    assert_eq!(format!("{key:?} {key:#?}"), "SecretKey(..) SecretKey(..)");

    let [(_, one), (_, two)] = PAIRS;
    let config = crate::keys::parse(&[json!(two), json!(one)]).unwrap();
    let builder = Server::builder(&config, Pid::new(1)).secret_key(key);
    let shown = format!("{builder:?}");
    let error = builder.start().map(drop).unwrap_err();
    let shown = format!("{shown} {error:?}");
    for part in [SECRET_PART, "9d61b19d", "157, 97"] {
        assert!(!shown.contains(part), "{part:?} is in: {shown}");
    }
}

#[test]
fn a_server_starts_with_the_secret_of_either_listed_key() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ipc://{}/1", folder.path().display());
    let old = SecretKey::generate().unwrap();
    let new = SecretKey::generate().unwrap();
    let other = SecretKey::generate().unwrap();
    let entry = ServerEntry::new(Pid::new(1), url);
    let entry = entry.public_key(old.public_key()).public_key(new.public_key());
    let config = Config::builder().entry(entry).build().unwrap();
    let start = |key| Server::builder(&config, Pid::new(1)).secret_key(key).start().map(drop);

    for own in [old, new] {
        start(own).unwrap();
    }
    let error = start(other).unwrap_err();
    assert_matches!(error, StartError::WrongSecretKey { owner: None, .. });
}
