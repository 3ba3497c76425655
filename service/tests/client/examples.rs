//! The clients that users copy work with the example `bookings`.

use harness::{Process, Server, Site, example};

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
#[ignore = "needs python3; `.ci/run` runs it"]
fn the_python_client_applies_each_command_once() {
    let (_, from_code) = include_str!("../../HTTP.md").split_once("```python\n").unwrap();
    let (code, _) = from_code.split_once("```").unwrap();
    let site = Site::with_clients(1);
    site.write("client.py", code);
    site.write("check.py", include_str!("check_python.py"));
    let service = Server::start(site.server_command(example("bookings"), 1, &[]));

    let run = |script: &str| {
        let python = Process::spawn(site.command("python3").args([script, &service.url])).finish();
        assert_eq!(python.code, Some(0), "{python:#?}");
        python.stdout
    };

    assert_eq!(run("client.py").last().unwrap(), "{'Stock': 1}");
    run("check.py");
}
