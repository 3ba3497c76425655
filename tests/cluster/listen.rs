//! Servers that listen elsewhere than at their url, as in containers and behind NAT. A proxy stands
//! for the router.

use std::assert_matches;
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};

use raft_cluster::testing::Network;
use raft_cluster::{Config, Envelope, ReconfigureError, Server, ServerEntry};

use crate::support::{
    Cluster, ONE, Proxy, TWO, builder, config, free_url, receive, start, start_at_free_port,
};

#[test]
fn a_running_server_gets_another_url_if_it_listens_at_the_same_address() {
    let address = free_url();
    let peer = ServerEntry::new(TWO, free_url());
    let behind = |router: &Proxy, listen: &str| {
        config([ServerEntry::new(ONE, &router.url).listen(listen), peer.clone()])
    };
    let before = Proxy::to(&address);
    let after = Proxy::to(&address);
    let old = behind(&before, &address);
    let new = behind(&after, &address);
    let (one, server_one) = start(builder(&old, ONE));
    assert_eq!(server_one.url(), before.url);
    assert_eq!(server_one.reconfigure(&new).unwrap().changed, [ONE]);
    assert_eq!(server_one.url(), after.url);
    // Server 2 knows only the new url.
    let (two, _server_two) = start(builder(&new, TWO));
    two.outbox.send(Envelope::to(ONE, "found")).unwrap();
    assert_eq!(receive(&one).msg, "found");

    let refused = server_one.reconfigure(&behind(&after, &free_url())).unwrap_err();
    assert_matches!(refused, ReconfigureError::OtherUrl { pid: ONE, .. });
}

#[test]
fn a_reload_may_spell_out_all_addresses_unless_that_changes_the_filter() {
    let with_keys = Cluster::new(1).with_keys();
    let (port, (_one, server)) = start_at_free_port(&with_keys, ONE, "db-1").unwrap();
    let named = |port| ServerEntry::new(ONE, format!("db-1:{port}"));
    let explicit = |port| named(port).listen(format!("*:{port}"));
    let key = with_keys.secret_key(ONE).public_key();
    for entry in [explicit(port), named(port)] {
        assert!(server.reconfigure(&config([entry.public_key(key)])).unwrap().is_empty());
    }

    let network = Network::new(1);
    for (old, new, effect) in
        [(named(1), explicit(1), "admits"), (explicit(1), named(1), "are refused")]
    {
        let (_one, server) = network.start(&config([old]), ONE).unwrap();
        let error = server.reconfigure(&config([new])).unwrap_err();
        assert_matches!(error, ReconfigureError::OtherFilter { pid: ONE, .. });
        let text = error.to_string();
        assert!(text.contains(effect) && text.contains("restart server 1"), "{text}");
    }
}

#[test]
fn the_option_replaces_the_address_in_the_configuration() {
    let listen = free_url();
    // This address is reserved for documentation, so no machine uses it.
    let config = Config::builder().server(ONE, "192.0.2.1:34465").build().unwrap();
    let error = Server::start(&config, ONE).unwrap_err();
    assert!(error.to_string().contains("`listen`"), "{error}");
    let (_one, server) = start(builder(&config, ONE).listen(&listen));
    assert_eq!(server.url(), "tcp://192.0.2.1:34465");
    TcpStream::connect(listen.trim_start_matches("tcp://")).unwrap();
    let elsewhere = Config::builder().server(ONE, "192.0.2.2:34465").build().unwrap();
    assert_eq!(server.reconfigure(&elsewhere).unwrap().changed, [ONE]);

    let error = Server::builder(&config, ONE).listen("eth0").start().unwrap_err();
    assert!(error.to_string().contains("\"eth0\""), "{error}");
}

#[test]
fn a_file_at_the_path_of_the_socket_survives_and_fails_the_start() {
    for cluster in Cluster::with_each_transport(1) {
        let path = cluster.url(ONE).trim_start_matches("ipc://");
        fs::write(path, "precious").unwrap();
        let error = format!("{:?}", cluster.builder(ONE).start().unwrap_err());
        assert!(error.contains(&format!("`{path}` is in the way")), "{error}");
        assert!(!error.contains("another program"), "{error}");
        assert_eq!(fs::read_to_string(path).unwrap(), "precious");
    }
}

#[test]
fn the_socket_of_another_program_is_replaced_only_once_it_is_dead() {
    for cluster in Cluster::with_each_transport(1) {
        let path = cluster.url(ONE).trim_start_matches("ipc://");
        let other_program = UnixListener::bind(path).unwrap();
        other_program.set_nonblocking(true).unwrap();

        let error = cluster.builder(ONE).start().unwrap_err();
        assert!(error.to_string().contains("another program uses this address"), "{error}");
        assert!(other_program.accept().is_err(), "the server has not disturbed the program");
        let _client = UnixStream::connect(path).unwrap();
        other_program.accept().unwrap();

        drop(other_program);
        assert!(fs::exists(path).unwrap());
        let _running = cluster.start(ONE);
        UnixStream::connect(path).unwrap();
    }
}

#[test]
fn the_datagram_socket_of_another_program_fails_the_start() {
    let cluster = Cluster::new(1);
    let _other_program = UnixDatagram::bind(cluster.url(ONE).trim_start_matches("ipc://")).unwrap();
    let error = cluster.builder(ONE).start().unwrap_err();
    assert!(error.to_string().contains("another program uses this address"), "{error}");
}

/// Linux fails a `connect` to such a socket with `EPERM`, which is not about the file's
/// permissions.
#[test]
fn a_connected_datagram_socket_is_not_blamed_on_another_user() {
    let cluster = Cluster::new(2);
    let path = |pid| cluster.url(pid).trim_start_matches("ipc://");
    let _its_peer = UnixDatagram::bind(path(TWO)).unwrap();
    let other_program = UnixDatagram::bind(path(ONE)).unwrap();
    other_program.connect(path(TWO)).unwrap();
    let error = cluster.builder(ONE).start().unwrap_err();
    assert!(error.to_string().contains("another program uses this address"), "{error}");
}

/// Files without any permissions stand for those that a run as another user has left.
#[test]
#[cfg(target_os = "linux")]
fn a_socket_or_lock_file_of_another_user_is_named_as_the_cause() {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

    let unprivileged = std::thread::spawn(|| {
        // Root would ignore the permissions. Capabilities belong to a thread.
        let none = CapabilitySet::empty();
        let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
        set_capabilities(None, sets).unwrap();

        for cluster in Cluster::with_each_transport(1) {
            let socket = cluster.url(ONE).trim_start_matches("ipc://");
            let lock = &format!("{socket}.lock");
            drop(UnixListener::bind(socket).unwrap());
            fs::write(lock, "").unwrap();
            for path in [socket, lock] {
                fs::set_permissions(path, Permissions::from_mode(0o000)).unwrap();
                let error = format!("{:?}", cluster.builder(ONE).start().unwrap_err());
                assert!(error.contains(path) && error.contains("another user"), "{error}");
                assert!(!error.contains("another program"), "{error}");
                fs::remove_file(path).unwrap();
            }
            let _running = cluster.start(ONE);
        }
    });
    unprivileged.join().unwrap();
}

/// Landlock restricts the calling thread, and the threads that it starts.
#[test]
#[cfg(target_os = "linux")]
fn a_server_starts_in_a_sandbox_without_any_files() {
    use std::io::{self, Write};

    use landlock::{ABI, Access, AccessFs, Ruleset, RulesetAttr, RulesetStatus};

    let config = Config::local(1);
    let confined = std::thread::spawn(move || {
        let nothing = Ruleset::default().handle_access(AccessFs::from_all(ABI::V1)).unwrap();
        let status = nothing.create().unwrap().restrict_self().unwrap();
        if status.ruleset == RulesetStatus::NotEnforced {
            // Unlike `eprintln!`, this bypasses the capture, which hides the output of a test that
            // passes.
            let notice = b"SKIPPED: the test of the sandbox needs a kernel with Landlock\n";
            io::stderr().write_all(notice).unwrap();
            return Ok(());
        }
        assert!(fs::File::open("/dev/null").is_err(), "the sandbox is in force");
        Server::start(&config, ONE).map(drop)
    });
    confined.join().unwrap().unwrap();
}

/// Without keepalive, each long partition would leave an abandoned connection open for ever.
#[test]
#[cfg(target_os = "linux")]
fn the_kernel_runs_a_keepalive_timer_for_each_accepted_connection() {
    use std::net::SocketAddrV4;

    const ESTABLISHED: &str = "01";
    const KEEPALIVE_TIMER: &str = "02:";

    /// Returns in how many seconds each connection at this address sends its first keepalive.
    fn timers_at(address: SocketAddrV4) -> Vec<u64> {
        let host = u32::from_ne_bytes(address.ip().octets());
        let address = format!("{host:08X}:{:04X}", address.port());
        let timer_of = |line: &str| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let [_, local, _, ESTABLISHED, _, timer, ..] = fields[..] else { return None };
            let ticks = u64::from_str_radix(timer.strip_prefix(KEEPALIVE_TIMER)?, 16).unwrap();
            (local == address).then_some(ticks / 100)
        };
        fs::read_to_string("/proc/net/tcp").unwrap().lines().filter_map(timer_of).collect()
    }

    for cluster in [Cluster::over_tcp(3), Cluster::over_tcp(3).with_keys()] {
        let _servers = cluster.start_all::<3>();
        let address = cluster.url(ONE).trim_start_matches("tcp://").parse().unwrap();
        let timers = harness::poll("two timers", || timers_at(address), |timers| timers.len() == 2);
        assert!(timers.iter().all(|seconds| *seconds <= 30), "{timers:?}");
    }
}
