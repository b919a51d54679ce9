use super::*;

/// A handler that replies to each call with the data connection (lane) that the receiving thread runs.
struct OwnLane;

impl Handler for OwnLane {
    fn message(&self, _: StoreId, _: Lane, _: Channel, _: Bytes) {}

    fn call(&self, _: StoreId, _: Channel, _: Bytes) -> Pending<Result<Bytes, String>> {
        let own = format!("{:?}", own_lane());
        Box::pin(async move { Ok(own.into()) })
    }

    fn non_peer_call(&self, _: &Identity, _: Channel, _: Bytes) -> Pending<Result<Bytes, String>> {
        Box::pin(async { Err("no peer".to_owned()) })
    }

    fn reachable(&self, _: StoreId, _: bool) {}
}

fn start(store: u64, shared_threads: usize, lanes: u8) -> (Transport, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let settings = TransportSettings { shared_threads, lanes, ..settings() };
    (Transport::start(settings, listener, identity(store), Arc::new(OwnLane)).unwrap(), address)
}

/// Calls the node `to` from each thread that also serves clients, over that thread's own data connection
/// (lane), and returns the replies.
fn call_on_each(from: &Transport, to: u64) -> Vec<String> {
    let call = |thread: &Handle| {
        let from = from.clone();
        let called = thread.spawn(async move {
            let lane = own_lane().unwrap();
            let answer = loop {
                // The session may not be up yet.
                match from.call(StoreId(to), lane, Channel::Forward, Bytes::new(), HANG).await {
                    Err(CallError::NotSent(_)) => tokio::task::yield_now().await,
                    answer => break answer.unwrap(),
                }
            };
            String::from_utf8(answer.to_vec()).unwrap()
        });
        run(called).unwrap()
    };
    from.shared_threads().iter().map(call).collect()
}

#[test]
fn a_lane_is_carried_by_one_shared_thread_on_both_sides() {
    let ((one, at), (other, there)) = (start(1, 3, 3), start(2, 3, 3));
    one.set_peers(&[(StoreId(2), there)]);
    other.set_peers(&[(StoreId(1), at)]);
    let expected: Vec<_> = (0..3).map(|lane| format!("{:?}", Some(Lane::Data(lane)))).collect();
    assert_eq!(call_on_each(&one, 2), expected);
    assert_eq!(call_on_each(&other, 1), expected);
    assert_eq!(own_lane(), None, "this thread carries none");
}

#[test]
fn threads_without_their_own_lane_share_the_existing_lanes() {
    let ((one, at), (other, there)) = (start(1, 3, 3), start(2, 0, 2));
    one.set_peers(&[(StoreId(2), there)]);
    other.set_peers(&[(StoreId(1), at)]);
    assert!(other.shared_threads().is_empty());
    assert_eq!(call_on_each(&one, 2), ["None"; 3]);
}
