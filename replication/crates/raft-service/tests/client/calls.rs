//! The client and the service agree on the protocol.

use harness::loopback_host;
use raft_service_client::{Error, ProposeError, RequestId};

use crate::cluster::{Client, CounterService, READ_TOKEN, WRITE_TOKEN};

#[track_caller]
fn code_of(error: Error) -> String {
    let Error::Service(problem) = error else { panic!("{error:?}") };
    problem.code
}

#[test]
fn commands_queries_and_watches_go_on_after_their_server_has_stopped() {
    let mut cluster = CounterService::start();
    let client = cluster.client(&cluster.urls);
    let mut watch = cluster.client(&cluster.urls).watch(&());
    assert_eq!(watch.next().unwrap().unwrap(), 0);
    assert_eq!(client.propose(&1).unwrap(), 1);
    assert_eq!(watch.next().unwrap().unwrap(), 1);

    cluster.stop_first_server();

    assert_eq!(client.propose(&2).unwrap(), 3);
    assert_eq!(client.query(&()).unwrap(), 3);
    assert_eq!(watch.next().unwrap().unwrap(), 3);
}

#[test]
fn an_id_is_applied_once_at_whichever_server_it_arrives() {
    let cluster = CounterService::start();
    let client = cluster.client(&cluster.urls);
    let stored_id = client.new_id().unwrap().to_string();

    let id = stored_id.parse().unwrap();
    for url in cluster.urls.chunks(1) {
        assert_eq!(cluster.client(url).propose_once(id, &5).unwrap(), 5);
    }

    // The age of an id does not matter as long as the cluster remembers all ids.
    let from_2001: RequestId = "00e8d4a5-1000-7000-8000-000000000000".parse().unwrap();
    for _ in 0..2 {
        assert_eq!(client.propose_once(from_2001, &6).unwrap(), 11);
    }

    let result = client.propose_once(id, &6);
    let Err(ProposeError::Unknown { source, .. }) = result else { panic!("{result:?}") };
    assert_eq!(code_of(source), "reused");
    assert_eq!(client.query(&()).unwrap(), 11);
}

#[test]
fn a_refused_command_is_not_applied() {
    let cluster = CounterService::start();
    let client_with = |token| cluster.builder(&cluster.urls).token(token).build().unwrap();
    let cases = [
        ("a-wrong-token", 1, "unauthorized"),
        (READ_TOKEN, 1, "forbidden"),
        (WRITE_TOKEN, 0, "refused"),
    ];
    for (token, amount, expected) in cases {
        let result = client_with(token).propose(&amount);
        let Err(ProposeError::NotApplied(error)) = result else { panic!("{result:?}") };
        assert_eq!(code_of(error), expected);
    }
    assert_eq!(client_with(READ_TOKEN).query(&()).unwrap(), 0);
}

#[test]
fn a_server_with_an_unknown_certificate_is_not_trusted() {
    let cluster = CounterService::start();
    let stranger = rcgen::generate_simple_self_signed(["stranger".to_owned()]).unwrap();
    let builder = Client::builder(&cluster.urls).root_certificate(stranger.cert.pem());
    let error = builder.build().unwrap().query(&()).unwrap_err();
    assert!(matches!(error, Error::Untrusted { .. }), "{error}");
    assert!(error.to_string().contains("pass the certificate of its issuer"), "{error}");
}

#[test]
fn a_refused_certificate_is_explained() {
    let valid = || rcgen::CertificateParams::new([loopback_host().to_string()]).unwrap();
    let mut authority = valid();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let mut expired = valid();
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let other_host = rcgen::CertificateParams::new(["elsewhere".to_owned()]).unwrap();

    for (certificate, explanation) in [
        (authority, "issue it again with `-addext basicConstraints=CA:FALSE`"),
        (expired, "certificate expired"),
        (other_host, "certificate not valid for name"),
    ] {
        let cluster = CounterService::with_certificate(&certificate);
        let error = cluster.client(&cluster.urls).query(&()).unwrap_err();
        assert!(matches!(error, Error::Untrusted { .. }), "{error}");
        assert!(error.to_string().contains(explanation), "{error}");
    }
}
