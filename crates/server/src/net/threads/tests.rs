use super::*;
use crate::base::endpoint::Endpoint;
use crate::base::time;
use crate::listen::worker;
use crate::net::arrival::{Accepted, Arrival};
use crate::shared::Shared;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

#[test]
fn threads_follow_the_load_and_the_free_cores() {
    let after = |active, all: usize, busy, free: Option<f64>| {
        let cores = free.map(|free| Cores { all: all as f64, own: free, idle: 0.0 });
        wanted(active, all, Load { busy, cores, only_reads: false })
    };
    assert_eq!([0.0, 0.6, 0.8].map(|busy| after(1, 8, busy, None)), [1, 1, 2]);
    assert_eq!([1.4, 1.6, 2.9].map(|busy| after(4, 8, busy, None)), [3, 4, 8]);
    assert_eq!(after(6, 8, 6.0, None), 8, "no more than there are");
    assert_eq!(after(2, 8, 2.0, Some(0.5)), 4, "half of them whatever others do");
    assert_eq!([3.0, 5.9, 8.0].map(|free| after(4, 8, 4.0, Some(free))), [4, 6, 8]);
    // These cases model a server that shares two cores with a client program.
    assert_eq!([1.1, 1.6, 1.9].map(|free| after(1, 2, 1.0, Some(free))), [1, 1, 2]);
    assert_eq!([1.1, 1.6, 1.9].map(|free| after(2, 2, 2.0, Some(free))), [1, 2, 2]);
}

/// Regression: reads that missed the caches stayed on one thread when a client used a third of a core, and
/// reached only 0.6 of the throughput of two threads.
#[test]
fn string_reads_use_a_thread_that_shares_its_core_with_a_light_client() {
    let after = |active: usize, own: f64, client: f64, only_reads| {
        let cores = Some(Cores { all: 2.0, own, idle: 2.0 - own - client });
        wanted(active, 2, Load { busy: active as f64, cores, only_reads })
    };
    assert_eq!([0.3, 0.5, 0.9].map(|client| after(1, 1.0, client, true)), [2, 2, 1]);
    assert_eq!([0.3, 0.5, 0.9].map(|client| after(1, 1.0, client, false)), [1, 1, 1]);
    assert_eq!([0.5, 0.7, 0.95].map(|client| after(2, 2.0 - client, client, true)), [2, 2, 1]);
    let unknown = Some(Cores { all: 2.0, own: 0.0, idle: 0.0 });
    assert_eq!(wanted(1, 2, Load { busy: 1.0, cores: unknown, only_reads: true }), 1, "at the first look");
}

#[test]
fn threads_are_activated_under_load_and_deactivated_when_idle() {
    let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (runtimes, threads) = ([(); 4].map(|()| runtime()), Threads::default());
    threads.begin(runtimes.iter().map(|runtime| runtime.handle().clone()), true);
    let until = time::now() + Duration::from_secs(60);
    let becomes = |active: usize, work: &dyn Fn()| {
        while threads.active() != active {
            assert!(time::now() < until, "{} are active, not {active}", threads.active());
            work();
            threads.place(0, 0, time::now());
        }
    };
    becomes(1, &std::thread::yield_now);
    assert_eq!(threads.place(3, 7, time::now()).unwrap().number, 0);
    let busy = || async {
        let end = time::now() + Duration::from_millis(20);
        while time::now() < end {}
    };
    becomes(2, &|| runtimes[0].block_on(runtimes[0].spawn(busy())).unwrap());
}

#[test]
fn a_migrated_connection_keeps_its_session_and_can_be_killed() {
    let folder = tempfile::tempdir().unwrap();
    let shared = Arc::new(Shared::in_directory(folder.path()));
    let two = shared.change(|settings| {
        settings.threads = 2;
        Ok::<_, ()>(())
    });
    two.unwrap();
    let (workers, senders) = worker::start_all(&shared, None).unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let connect = || {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let (stream, peer) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        assert!(shared.clients.try_acquire_slot(9));
        senders[1]
            .try_send(Arrival {
                stream: Accepted::Tcp(stream),
                peer,
                endpoint: Endpoint::Resp,
                denied: None,
                probe_permit: None,
            })
            .ok()
            .unwrap();
        BufReader::new(client)
    };
    let call = |client: &mut BufReader<TcpStream>, command: &str| {
        client.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        let mut reply = String::new();
        client.read_line(&mut reply).unwrap();
        reply.trim_end().to_owned()
    };
    let guests = || shared.threads.all.get().unwrap()[0].runtime.metrics().num_alive_tasks();
    let mut client = connect();
    let id = call(&mut client, "CLIENT ID");
    assert_eq!((call(&mut client, "SELECT 3"), call(&mut client, "MULTI")), ("+OK".into(), "+OK".into()));
    for (active, moved) in [(1, 1), (2, 0), (1, 1)] {
        shared.threads.set_active(active);
        (0..40).for_each(|_| assert_eq!(call(&mut client, "SET k v"), "+QUEUED"));
        // After a migration, the connection's previous task may still be ending on the other thread.
        let begun = time::now();
        while guests() != moved {
            assert!(begun.elapsed() < Duration::from_secs(60), "{} tasks instead of {moved}", guests());
            std::thread::yield_now();
        }
    }
    assert_eq!(call(&mut client, "EXEC"), "*120");
    (0..120).for_each(|_| assert_eq!(call(&mut client, ""), "+OK"));
    let mut other = connect();
    assert_eq!((call(&mut other, "EXISTS k"), call(&mut client, "EXISTS k")), (":0".into(), ":1".into()));
    // A new node assumes that values are long until it has seen some replies, so its first reads do not take
    // the fast path for strings.
    (0..100).for_each(|_| assert_eq!(call(&mut other, "GET k"), "$-1"));
    let home = &shared.threads.all.get().unwrap()[1].local;
    assert!((50..=100).contains(&home.string_reads.load(Relaxed)));
    assert_eq!(home.commands.load(Relaxed), 226);
    assert_eq!(call(&mut other, &format!("CLIENT KILL ID {}", &id[1..])), ":1");
    assert_eq!(client.read_line(&mut String::new()).unwrap(), 0);
    drop(senders);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    workers.into_iter().for_each(|worker| worker.join(&runtime).unwrap());
}
