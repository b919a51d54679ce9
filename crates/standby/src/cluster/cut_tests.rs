//! Tests the collection of a cut on a real node, with writes between its steps.

use super::*;
use crate::connection::Credentials;
use crate::site::{Server, UserRules};
use kvorum_model::Publication;
use kvorum_node::{
    Mode, NamespaceSettings, Node, NodeSettings, Request, Session, Text, TransactionOutcome, Watched,
};
use std::sync::Arc;

/// A server without clients or users.
struct NoServer;

impl Server for NoServer {
    fn is_open(&self) -> bool {
        true
    }

    fn notify(&self, _: Publication) {}

    fn users(&self) -> BTreeMap<Text, UserRules> {
        BTreeMap::new()
    }

    fn change_users(&self, _: BTreeMap<Text, Option<Text>>) -> Boxed<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn advertised_address(&self) -> Option<String> {
        None
    }

    fn settings_for_clients(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
}

/// Creates a namespace with a history, and returns it with its present state.
async fn create_member(site: &Site, index: usize) -> (Located, Point) {
    let settings = NamespaceSettings { history_ms: 3_600_000, ..NamespaceSettings::new(Mode::Strong) };
    let info = site.node.namespaces().create(&format!("member{index}"), settings).await.unwrap();

    let activity = site.node.history_activity(info.id).await.unwrap();
    (Located { index, namespace: info.id }, site.point(&info, activity.extent.clock.0))
}

/// Sets a key in each of `members`, in one transaction.
async fn write_to_all(node: &Node, members: &[Located]) {
    let words: [&[u8]; 3] = [b"SET", b"key", b"value"];
    let requests =
        Vec::from_iter(members.iter().map(|member| Request::resolve(member.namespace, &words).unwrap()));

    let executed = node.run_transaction(&mut Session::new(), &requests, &Watched::new()).await.unwrap();
    assert!(matches!(executed.durable().await.unwrap(), TransactionOutcome::Done(_)));
}

/// A transaction can commit just after one of its members was found idle, with a stamp that the cut still covers.
#[test]
fn a_member_that_becomes_active_during_a_cut_is_read_too() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = NodeSettings::new(directory.path().join("data"));
    settings.memory_bytes = 64 << 20;
    let site = Site {
        node: Node::open(settings).unwrap(),
        credentials: Credentials::default(),
        server: Arc::new(NoServer),
        observations: Arc::default(),
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let collected = runtime.block_on(async {
        let (active, active_point) = create_member(&site, 0).await;
        let (late, late_point) = create_member(&site, 1).await;
        let reader = CutReader::new(&site, &[active_point, late_point]).unwrap();

        write_to_all(&site.node, &[active, late]).await;
        let clock = site.node.history_activity(active.namespace).await.unwrap().extent.clock;
        let until = end_of_millisecond(clock).await;

        let mut collected = Collected::default();
        reader.collect(&site, &mut collected, vec![active], vec![late], until, 1 << 20).await.unwrap();
        collected
    });

    let changed_members = Vec::from_iter(collected.changes.iter().map(|(index, _)| *index));
    assert_eq!(changed_members, [0, 1]);
}
