//! Tests the errors of the builder. The tests of `raft-service` call this client, along with those
//! for other languages.

use std::time::Duration;

use raft_service_client::BuildError;

type Client = raft_service_client::Client<u8, u8, u8, u8>;

const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBLjCB4aADAgECAhRySYqTR/nsourHNDLHpVpLzl9ynzAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAgFw0yNzAxMDUxMjMxMTFaGA8yMTI2MTIxMjEyMzExMVowDDEKMAgG
A1UEAwwBYTAqMAUGAytlcAMhACxCZKp5VLCjDEBAVZcDd1aW/GFGF+IxyJIUlH9e
J7b/o1MwUTAdBgNVHQ4EFgQU4GZ7/8MS1zMBPGzZ1MMQ6M/6vo0wHwYDVR0jBBgw
FoAU4GZ7/8MS1zMBPGzZ1MMQ6M/6vo0wDwYDVR0TAQH/BAUwAwEB/zAFBgMrZXAD
QQCwdjfOnR5qgYrNfCEU9GbZAmZ8ATLN1vTai/HB3OHtrBPuv3WCtghrIHlNsd5j
zNIkorRFI3jRmcrFcl9ry2UP
-----END CERTIFICATE-----
";

#[test]
fn the_error_names_the_invalid_option() {
    assert!(matches!(Client::new([""; 0]), Err(BuildError::NoUrls)));
    let too_long = format!("http://host/{}", "a".repeat(65_500));
    assert!(matches!(Client::new([too_long]), Err(BuildError::InvalidUrl(_))));

    let builder = || Client::builder(["http://host"]);
    assert!(matches!(builder().token("").build(), Err(BuildError::InvalidToken)));
    for pem in ["ca.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        let result = builder().root_certificate(pem).build();
        assert!(matches!(result, Err(BuildError::InvalidCertificate(_))));
    }
    assert!(matches!(builder().timeout(Duration::ZERO).build(), Err(BuildError::ZeroTimeout)));
}

#[test]
fn a_root_certificate_may_have_a_byte_order_mark_and_trailing_tabs() {
    for pem in [format!("\u{feff}{CERTIFICATE}"), CERTIFICATE.replace('\n', "\t\r\n")] {
        Client::builder(["http://host"]).root_certificate(pem).build().unwrap();
    }
}
