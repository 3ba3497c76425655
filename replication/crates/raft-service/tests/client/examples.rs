//! The clients that users copy work with the example `bookings`.

use harness::{Process, Site, example, loopback_host};
use service_harness::{Server, ServiceSite};

#[test]
fn the_example_client_books_two_seats() {
    let site = Site::with_clients(1);
    let service = Server::start(site.server_command(example("bookings"), 1, &[]));

    let client = Process::spawn(site.command(example("bookings_client")).arg(&service.url));

    assert_eq!(client.stdout.after("restocked to "), "2");
    assert_ne!(client.stdout.after("booked as "), client.stdout.after("booked as "));
    assert_eq!(client.stdout.after("refused: "), "SoldOut");
    assert_eq!(client.stdout.after("in stock: "), "0");
}

#[test]
fn the_client_trusts_the_root_certificates_of_the_system() {
    let site = Site::with_clients(1);
    let identity = rcgen::generate_simple_self_signed([loopback_host().to_string()]).unwrap();
    site.write("cert.pem", identity.cert.pem());
    site.write("key.pem", identity.signing_key.serialize_pem());
    site.write("empty.pem", "");
    let options = ["--tls-cert", "cert.pem", "--tls-key", "key.pem"];
    let service = Server::start(site.server_command(example("bookings"), 1, &options));
    let start_client = |roots: &str| {
        let mut command = site.command(example("bookings_client"));
        command.env("SSL_CERT_FILE", roots).env_remove("SSL_CERT_DIR");
        Process::spawn(command.arg(&service.url))
    };

    assert_eq!(start_client("cert.pem").stdout.after("restocked to "), "2");
    start_client("empty.pem").stderr.until("the system has no root certificates");
}

#[test]
fn the_client_resolves_a_name_in_a_process_that_cannot_start_threads() {
    let site = Site::with_clients(1);
    site.set_info("clients", |_| "127.0.0.1:0".into());
    let service = Server::start(site.server_command(example("bookings"), 1, &[]));
    let mut command = site.command(example("bookings_client"));
    // No thread can get a stack that is larger than the address space.
    command.env("RUST_MIN_STACK", (usize::MAX / 2).to_string());

    let client = Process::spawn(command.arg(service.url.replace("127.0.0.1", "localhost")));

    assert_eq!(client.stdout.after("restocked to "), "2");
}
