//! The tests of unusable files need `openssl`, with which operators create them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use tempfile::{TempDir, tempdir};

use super::*;

/// Creates a good pair of files, and a second pair `other.*`.
const GOOD_FILES: &str = "
    for name in other server; do
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \
            -addext subjectAltName=DNS:$name -keyout $name.key -out $name.pem
    done";

fn load(directory: &TempDir) -> Result<Chain, Error> {
    let chain = directory.path().join("server.pem");
    let key = directory.path().join("server.key");
    CertificateFiles { chain, key }.load()
}

/// Changes the good files with a shell script, and loads them.
fn load_after(script: &str) -> Result<Chain, Error> {
    let directory = tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(format!("{GOOD_FILES}\n{script}")).current_dir(&directory);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    load(&directory)
}

#[track_caller]
fn assert_refused(script: &str, file: &str, cause: &str) {
    let error = format!("{:?}", load_after(script).err().expect(script));
    assert!(error.contains(&format!("{file}: {cause}")), "{script}: {error}");
}

/// Returns a chain whose certificates are valid between the beginnings of these years.
fn chain_for(periods: &[(i32, i32)]) -> Chain {
    let directory = tempdir().unwrap();
    let key = KeyPair::generate().unwrap();
    let mut pem = String::new();
    for &(first, last) in periods {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_before = date_time_ymd(first, 1, 1);
        params.not_after = date_time_ymd(last, 1, 1);
        pem += &params.self_signed(&key).unwrap().pem();
    }
    fs::write(directory.path().join("server.pem"), pem).unwrap();
    fs::write(directory.path().join("server.key"), key.serialize_pem()).unwrap();
    load(&directory).unwrap()
}

fn june(year: i32) -> UnixTime {
    let seconds = date_time_ymd(year, 6, 1).unix_timestamp();
    UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap()))
}

#[test]
fn an_expired_certificate_anywhere_in_a_chain_does_not_replace_a_valid_chain() {
    let valid = chain_for(&[(2020, 2040)]);
    let refusal = |new| valid.check_successor(&new, june(2030)).unwrap_err().to_string();
    assert_eq!(
        refusal(chain_for(&[(2020, 2025)])),
        "certificate 1 of the chain expired at 2025-01-01T00:00:00Z"
    );
    assert_eq!(
        refusal(chain_for(&[(2020, 2060), (2010, 2030)])),
        "certificate 2 of the chain expired at 2030-01-01T00:00:00Z"
    );
}

#[test]
fn a_future_certificate_replaces_a_valid_one_once_it_is_valid() {
    let old = chain_for(&[(2020, 2040)]);
    let new = chain_for(&[(2031, 2060)]);
    assert_eq!(
        old.check_successor(&new, june(2030)).unwrap_err().to_string(),
        "certificate 1 of the chain is not valid until 2031-01-01T00:00:00Z"
    );
    old.check_successor(&new, june(2031)).unwrap();
}

#[test]
fn any_certificate_replaces_an_expired_one() {
    let expired = chain_for(&[(2020, 2025)]);
    expired.check_successor(&chain_for(&[(2020, 2026)]), june(2030)).unwrap();
}

#[test]
fn a_chain_expires_with_its_earliest_certificate() {
    let chain = chain_for(&[(2020, 2070), (2020, 2060), (2020, 2080)]);
    let expected = date_time_ymd(2060, 1, 1).unix_timestamp();
    assert_eq!(i64::try_from(chain.expiry_seconds()), Ok(expected));
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn the_usual_kinds_of_keys_and_files_are_accepted() {
    let issue = "openssl req -x509 -key server.key -subj /CN=a -addext subjectAltName=DNS:a -out server.pem";
    for script in [
        &format!("openssl genrsa -out server.key 2048; {issue}"),
        &format!("openssl ecparam -genkey -name secp384r1 -out server.key; {issue}"),
        &format!("openssl genpkey -algorithm ed25519 -out server.key; {issue}"),
        "cat server.key server.pem other.pem >both; cp both server.key; cp both server.pem",
        r"printf '\357\273\277' | cat - server.pem other.pem >new; mv new server.pem",
        r"printf '\357\273\277' | cat other.pem - server.key >new; mv new server.key",
        r#"awk '{ print $0 "\t" }' server.key >new; mv new server.key"#,
    ] {
        assert!(load_after(script).is_ok(), "{script}");
    }
}

/// The `openssl` of macOS is LibreSSL, whose default is to write the parameters of a curve instead
/// of its name.
#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn the_certificate_of_the_book_is_accepted_with_the_defaults_of_libressl() {
    let page = include_str!("../../../../../docs/operating/deploying.md");
    let (_, rest) = page.split_once("openssl req -x509 -newkey ec").unwrap();
    let (options, _) = rest.split_once("\n```").unwrap();
    let script = format!(
        "mkdir clients
        openssl req -x509 -newkey ec -pkeyopt ec_param_enc:explicit {options}
        mv clients/key.pem server.key
        mv clients/chain.pem server.pem"
    );
    assert_eq!(load_after(&script).err().map(|error| format!("{error:?}")), None);
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn an_unusable_key_is_refused_with_its_cause() {
    let p521 = "it is a key on the curve P-521";
    for (script, cause) in [
        ("rm server.key", "cannot read the file: No such file"),
        ("rm server.key; mkdir server.key", "cannot read the file: Is a directory"),
        ("ln -sf /dev/zero server.key", "cannot read the file: it is larger than 1 MiB"),
        (": >server.key", "the file is empty"),
        ("cp server.pem server.key", "the file has a certificate, but no private key"),
        ("openssl pkey -in other.key -pubout -out server.key", "the file has no section"),
        ("openssl pkey -in other.key -outform DER -out server.key", "the file seems to be DER"),
        (
            "openssl pkey -in other.key -aes128 -passout pass:word -out server.key",
            "it is encrypted",
        ),
        ("openssl ec -in other.key -aes128 -passout pass:word -out server.key", "it is encrypted"),
        ("openssl genrsa -out server.key 1024", "it is an RSA key with 1024 bits"),
        ("openssl ecparam -genkey -name secp521r1 -out server.key", p521),
        ("openssl ecparam -genkey -name secp521r1 | openssl pkey -out server.key", p521),
        ("openssl genpkey -algorithm ed448 -out server.key", "it is a key on the curve Ed448"),
        ("sed 2d other.key >server.key", "it is corrupt, or of an unsupported kind"),
    ] {
        assert_refused(script, "server.key", cause);
    }
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn an_unusable_certificate_is_refused_with_its_cause() {
    for (script, cause) in [
        ("rm server.pem", "cannot read the file: No such file"),
        (
            "mv server.pem x; mv server.key server.pem; mv x server.key",
            "the file has a private key",
        ),
        ("openssl x509 -in other.pem -outform DER -out server.pem", "the file seems to be DER"),
        (
            "openssl req -new -key server.key -subj /CN=a -out server.pem",
            "the file has only a request",
        ),
        ("head -n 3 other.pem >>server.pem", "the file is truncated"),
        ("sed 3d other.pem >>server.pem", "certificate 2 of the chain is malformed"),
        ("cp other.pem server.pem", "it does not match the key"),
    ] {
        assert_refused(script, "server.pem", cause);
    }
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn a_chain_in_the_wrong_order_is_refused() {
    let error = load_after("cat other.pem server.pem >new; mv new server.pem").err().unwrap();
    assert!(format!("{error:?}").contains("belongs to certificate 2 of the chain"), "{error:?}");
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn version_1_is_refused_only_for_the_certificate_of_the_server() {
    // Later versions of OpenSSL need an option to write version 1, which earlier ones lack.
    let version_1 = |name: &str| {
        let request = format!("openssl req -x509 -key {name}.key -subj /CN=a -config /dev/null");
        format!("{request} -x509v1 -out {name}.pem || {request} -out {name}.pem")
    };
    assert_refused(&version_1("server"), "server.pem", "it has X.509 version 1");
    assert!(load_after(&format!("{}; cat other.pem >>server.pem", version_1("other"))).is_ok());
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn an_error_does_not_quote_a_key_without_line_breaks() {
    let error = load_after(r"tr -d '\n' <other.key >server.key").err().unwrap();
    let error = format!("{error:?}");
    assert!(error.ends_with("has lost its line breaks"), "{error}");
}
