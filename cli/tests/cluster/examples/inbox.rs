//! The `inbox` example against PostgreSQL.

use std::collections::BTreeMap;

use quorate_chaos::cluster::ClusterView;
use quorate_client::Record;

use super::postgres::Postgres;
use super::{build_examples, wait_until_consumed, Example};
use crate::common::{cluster, quorate, runtime, until};

const ROUNDS: usize = 8;
const PAYMENTS_PER_ROUND: usize = 200;

/// While the table `gate` has a row, a transaction that has added an inbox row waits inside its COMMIT. The server
/// completes that COMMIT even if the client is killed meanwhile.
const GATE: &str = "
    CREATE TABLE gate ();
    CREATE FUNCTION wait_at_gate() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN WHILE EXISTS (SELECT FROM gate) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON inbox INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION wait_at_gate()";

#[test]
#[ignore = "long: builds the PostgreSQL driver"]
fn balances_are_exact_although_members_and_leaders_are_killed() {
    let Some(database) = Postgres::start() else { return };
    build_examples();
    let cluster = cluster();
    quorate(&cluster, &["topic", "create", "payments", "--partitions", "3"]).ok();
    let runtime = runtime();
    let client = runtime.block_on(cluster.client()).expect("a client");
    let producer = runtime.block_on(client.producer("payments").build()).expect("a producer");
    let mut balances = BTreeMap::<String, i64>::new();
    let mut publish = |round: usize| {
        runtime.block_on(async {
            let mut receipts = Vec::new();
            for number in round * PAYMENTS_PER_ROUND..(round + 1) * PAYMENTS_PER_ROUND {
                let (account, cents) = (format!("account-{:02}", number % 20), number as i64 + 1);
                *balances.entry(account.clone()).or_default() += cents;
                // Half of the records have an idempotency key, and the others are identified by their offsets.
                let record = Record::new(cents.to_string()).key(account);
                let record = if number % 2 == 0 { record.idempotency_key(format!("pay-{number}")) } else { record };
                receipts.push(producer.send(record).await.expect("admitted"));
            }
            futures::future::try_join_all(receipts).await.expect("committed");
        });
    };

    let inbox = Example::new(&cluster, "inbox", &[&database.url()]);
    let mut members = vec![inbox.start(), inbox.start()];
    until("the tables exist", || (database.count("pg_tables WHERE tablename = 'inbox'") == 1).then_some(()));
    database.query(GATE);
    let duplicates = || inbox.output().matches(": duplicate").count();
    for round in 0..ROUNDS {
        let applied = database.count("inbox");
        if round % 2 == 0 {
            // Kill the members between the commit of a transaction and the acknowledgement.
            database.query("INSERT INTO gate DEFAULT VALUES");
            publish(round);
            let waiting = || database.count("pg_stat_activity WHERE wait_event = 'PgSleep'");
            until("a member waits in its COMMIT", || (waiting() > 0).then_some(()));
            members.clear();
            let (applied, duplicates_before) = (database.count("inbox"), duplicates());
            database.query("DELETE FROM gate");
            until("a killed member's transaction commits", || (database.count("inbox") > applied).then_some(()));
            members.extend([inbox.start(), inbox.start()]);
            until("its record is delivered again", || (duplicates() > duplicates_before).then_some(()));
        } else {
            // Kill one member at an arbitrary point, in every other such round together with a leader.
            publish(round);
            until("the members make progress", || (database.count("inbox") > applied).then_some(()));
            members[0] = inbox.start();
            if round % 4 == 1 {
                runtime.block_on(async {
                    let view = ClusterView::new(&client);
                    view.wait_healthy("payments", 0).await.expect("three replicas");
                    let leader = view.leader("payments", 0).await.expect("a leader");
                    view.pid("server", leader).await.expect("its process").kill().expect("it runs");
                });
            }
        }
    }

    wait_until_consumed(&cluster, "ledger");
    let expected: String = balances.iter().map(|(account, cents)| format!("{account}|{cents}\n")).collect();
    assert_eq!(database.query("SELECT * FROM accounts ORDER BY name"), expected);
    assert_eq!(database.count("inbox"), ROUNDS * PAYMENTS_PER_ROUND);
    println!("{} duplicate deliveries were skipped", duplicates());
}
