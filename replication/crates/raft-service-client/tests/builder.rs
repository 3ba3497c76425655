//! Tests the errors of the builder. The tests of `raft-service` call this client, along with those
//! for other languages.

use std::time::Duration;

use raft_service_client::BuildError;

type Client = raft_service_client::Client<u8, u8, u8, u8>;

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
