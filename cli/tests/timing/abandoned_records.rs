//! One producer lives through failovers that outlast its deadline, with up to 4 096 records in flight at each (I4). The application does what
//! the SDK's documentation says, and so every record is in the log once, in its account's order.
//!
//! ```text
//!   an account   send ─► 64 in flight ─► acknowledged
//!                             └─► given up: its key is halted ─► each handle is resolved ─► release ─► on from the first that is not in
//! ```

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join, join_all};
use quorate_chaos::audit::{ends, read_back};
use quorate_chaos::audit::{Fate, Ledger, ANYWHERE};
use quorate_chaos::cluster::process::{signal_all, Signal};
use quorate_chaos::cluster::{Cluster, View};
use quorate_chaos::workload::payload::Stamp;
use quorate_client::{KeyOutcome, Pending, Producer, Receipt, Record, SendError};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::common::{cluster, quorate, runtime};

const TOPIC: &str = "accounts";
const RUN: u64 = 4;
const ACCOUNTS: u32 = 64;
/// Records of each account in flight.
const EACH: usize = 64;
/// Less than a host that stands still costs. A killed leader is usually replaced within it.
const DEADLINE: Duration = Duration::from_millis(400);
/// For anything that must come.
const PATIENCE: Duration = Duration::from_secs(120);

/// How many failovers: `make failovers` asks for a hundred.
fn failovers() -> u32 {
    std::env::var("FAILOVERS").map_or(4, |count| count.parse().expect("FAILOVERS is a number"))
}

/// What became of the records that were given up.
#[derive(Debug, Default)]
struct GivenUp {
    /// Refused at once: not sent, or behind a gap.
    not_sent: AtomicU64,
    /// Their handles said that they are in the log, …
    committed: AtomicU64,
    /// … or never will be.
    void: AtomicU64,
}

struct Application {
    producer: Producer,
    ledger: Mutex<Ledger>,
    given_up: GivenUp,
    in_flight: AtomicU64,
    /// Accounts make new records.
    open: AtomicBool,
}

/// Records in order, each of which must be in the log once.
struct Account {
    number: u32,
    /// All before it are in the log.
    committed: u64,
    /// So many were ever made.
    made: u64,
    /// How often it had to go back: a key that is void is used up.
    attempt: u64,
}

impl Account {
    fn key(&self) -> Bytes {
        format!("account-{}", self.number).into()
    }

    fn index(&self, key_sequence: u64) -> u64 {
        key_sequence * u64::from(ACCOUNTS) + u64::from(self.number)
    }

    /// Every other account has idempotency keys: handles ask for these, and look into the log for the others.
    fn record(&self, key_sequence: u64) -> Record {
        let index = self.index(key_sequence);
        let stamp = Stamp { run: RUN, index, key: self.number, producer: 0, key_sequence, due_ns: 0 };
        let record = Record::new(stamp.encode(64)).key(self.key());
        match self.number % 2 {
            0 => record.idempotency_key(format!("{index}/{}", self.attempt)),
            _ => record,
        }
    }

    /// Publishes while the application is open, and until all that it made is in the log.
    async fn run(&mut self, app: &Application) {
        let mut flying: VecDeque<Pending> = VecDeque::new();
        loop {
            let mut next = self.committed + flying.len() as u64;
            while flying.len() < EACH && (next < self.made || app.open.load(Relaxed)) {
                if next == self.made {
                    app.ledger.lock().expect("nobody panicked").sent(self.index(next));
                    self.made += 1;
                }
                flying.push_back(app.producer.send(self.record(next)).await.expect("admitted"));
                app.in_flight.fetch_add(1, Relaxed);
                next += 1;
            }
            let Some(first) = flying.pop_front() else { return };
            match app.outcome(first).await {
                Ok(receipt) => self.is_in(app, offset_of(&receipt)),
                Err(error) => self.mend(app, error, std::mem::take(&mut flying)).await,
            }
        }
    }

    fn is_in(&mut self, app: &Application, offset: u64) {
        app.ledger
            .lock()
            .expect("nobody panicked")
            .settle(self.index(self.committed), Fate::Acknowledged { partition: 0, offset });
        self.committed += 1;
    }

    /// A record was given up. Decides its fate and those of all `behind` it; only then may the key go on.
    async fn mend(&mut self, app: &Application, error: SendError, behind: VecDeque<Pending>) {
        let mut outcomes = vec![Err(error)];
        for pending in behind {
            outcomes.push(app.outcome(pending).await);
        }
        let places = join_all(outcomes.into_iter().map(|outcome| app.place_of(outcome))).await;
        let there = places.iter().map_while(|place| *place).collect::<Vec<_>>();
        assert_eq!(there.len(), places.iter().flatten().count(), "{:?}: one has passed a gap: {places:?}", self.key());
        there.into_iter().for_each(|offset| self.is_in(app, offset));
        self.attempt += 1;
        app.producer.release(&self.key());
    }
}

fn offset_of(receipt: &Receipt) -> u64 {
    receipt.offset.map_or(ANYWHERE, |offset| offset.0)
}

impl Application {
    async fn outcome(&self, pending: Pending) -> Result<Receipt, SendError> {
        let outcome = pending.await;
        self.in_flight.fetch_sub(1, Relaxed);
        outcome
    }

    /// Where a record stands in the log; `None`: nowhere, for good.
    async fn place_of(&self, outcome: Result<Receipt, SendError>) -> Option<u64> {
        let (count, place) = match outcome {
            Ok(receipt) => return Some(offset_of(&receipt)),
            Err(SendError::Unresolved(handle)) => match handle.resolve(PATIENCE).await {
                Ok(KeyOutcome::Committed { offset, .. }) => (&self.given_up.committed, Some(offset.0)),
                Ok(KeyOutcome::Voided { .. }) => (&self.given_up.void, None),
                other => panic!("{handle:?} is not decided: {other:?}"),
            },
            Err(error) => {
                assert!(error.decisive(), "{error}");
                (&self.given_up.not_sent, None)
            }
        };
        count.fetch_add(1, Relaxed);
        place
    }

    fn acknowledged(&self) -> u64 {
        self.ledger.lock().expect("nobody panicked").acknowledged()
    }
}

async fn wait_for(what: &str, holds: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Kills the leader, or has its host stand `still` until another one leads, after so many more records. Then the application closes.
async fn fail_over(app: &Application, view: &View, still: bool, after: u64) {
    let before = view.healthy(TOPIC, 0).await.unwrap_or_else(|e| panic!("{e}"));
    let leader = before.leader_node;
    // The supervisor first: it would tell that the other one stands still.
    let mut host = [
        view.supervisor(leader).await.unwrap_or_else(|e| panic!("{e}")),
        view.pid("server", leader).await.unwrap_or_else(|e| panic!("{e}")),
    ];
    // Accounts keep their windows full, except while they resolve records. A slow machine is never without one that does.
    let due = app.acknowledged() + after;
    wait_for("records in flight", async || app.acknowledged() >= due && app.in_flight.load(Relaxed) > 0).await;
    if still { signal_all(&host, Signal::STOP) } else { signal_all(&host[1..], Signal::KILL) }
        .unwrap_or_else(|e| panic!("{e}"));
    let moved = async || view.partition(TOPIC, 0).await.is_ok_and(|now| now.term > before.term && now.leader_node > 0);
    wait_for("another leader", moved).await;
    if still {
        host.reverse();
        signal_all(&host, Signal::CONT).unwrap_or_else(|e| panic!("{e}"));
    }
    app.open.store(false, Relaxed);
}

async fn live_through(cluster: &Cluster, count: u32, seed: u64) {
    let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
    let (view, from) = (View::new(&client), ends(&client, TOPIC).await.unwrap_or_else(|e| panic!("{e}")));
    let app = Application {
        producer: client.producer(TOPIC).deadline(DEADLINE).build().await.unwrap_or_else(|e| panic!("{e}")),
        ledger: Mutex::new(Ledger::new(RUN)),
        given_up: GivenUp::default(),
        in_flight: AtomicU64::new(0),
        open: AtomicBool::new(false),
    };
    let mut accounts: Vec<_> =
        (0..ACCOUNTS).map(|number| Account { number, committed: 0, made: 0, attempt: 0 }).collect();
    let mut chance = StdRng::seed_from_u64(seed);
    for number in 1..=count {
        view.healthy(TOPIC, 0).await.unwrap_or_else(|e| panic!("{e}"));
        // The first outlasts the deadline for sure.
        let (still, after) = (number == 1 || chance.random(), chance.random_range(1..5_000));
        app.open.store(true, Relaxed);
        let publishing = join_all(accounts.iter_mut().map(|account| account.run(&app)));
        let round = tokio::time::timeout(3 * PATIENCE, join(publishing, fail_over(&app, &view, still, after)));
        round.await.expect("all records get into the log");
        let fault = if still { "stood still" } else { "killed" };
        println!("{number}/{count}: {fault}; {} in the log, {:?}", app.acknowledged(), app.given_up);
    }
    let Application { ledger, given_up, .. } = app;
    let mut ledger = ledger.into_inner().expect("nobody panicked");
    let whole = read_back(&client, TOPIC, &from, &mut ledger).await.unwrap_or_else(|e| panic!("{e}"));
    let (audit, complaints) = ledger.close(whole);
    println!("{audit:?}");
    assert!(whole && audit.clean(), "{complaints:#?}");
    assert_eq!((audit.acknowledged, audit.read), (audit.sent, audit.sent));
    assert!(given_up.committed.into_inner() + given_up.void.into_inner() > 0, "no handle was resolved");
}

#[test]
fn records_that_are_given_up_in_failovers_are_decided_and_none_passes_a_gap() {
    let _exclusive = crate::exclusive();
    let (cluster, seed) = (cluster(), rand::random());
    println!("seed {seed}");
    quorate(&cluster, &["topic", "create", TOPIC, "--partitions", "1"]).ok();
    runtime().block_on(live_through(&cluster, failovers(), seed));
}
