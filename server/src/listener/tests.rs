//! The listener before a service that tells on which thread it ran.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use quorate_host::listen;
use quorate_proto::time::BootTime;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tonic::server::NamedService;
use tonic::transport::{Channel, Endpoint};
use tonic::Code;

use super::*;
use crate::flow::{Quota, Room};

const CATCH_UP: &str = "the other thread";

/// `Fetch/behind/7` is a fetch from the segments in the seventh second. `Subscribe` tells its thread whenever it is asked to.
#[derive(Clone, Default)]
struct Threads(Arc<Notify>);

impl NamedService for Threads {
    const NAME: &'static str = "quorate.v1.Log";
}

fn thread() -> Result<Frame<Bytes>, Infallible> {
    Ok(Frame::data(if std::thread::current().name() == Some(CATCH_UP) { "c" } else { "s" }.into()))
}

impl Service<http::Request<Body>> for Threads {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let asked = Arc::clone(&self.0);
        Box::pin(async move {
            let path: Vec<&str> = request.uri().path().split('/').skip(2).collect();
            let mut frames = stream::iter([thread()]).boxed();
            match path[..] {
                ["Fetch", from, second] => {
                    let placement = request.extensions().get::<Placement>().unwrap();
                    placement.fetched(from == "behind", BootTime::ZERO + Duration::from_secs(second.parse().unwrap()));
                    frames = frames.chain(stream::iter([Ok(Frame::data(vec![7; 1 << 20].into()))])).boxed();
                }
                ["Subscribe"] => {
                    let next = |asked: Arc<Notify>| async move {
                        asked.notified().await;
                        Some((thread(), asked))
                    };
                    frames = stream::unfold(asked, next).boxed();
                }
                ["Never"] => std::future::pending().await,
                _ => {}
            }
            Ok(http::Response::new(Body::new(StreamBody::new(frames))))
        })
    }
}

struct Node {
    address: std::net::SocketAddr,
    service: Threads,
    closing: watch::Sender<bool>,
    catch_up: Option<Runtime>,
}

impl Node {
    fn start() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let catch_up = builder.worker_threads(1).thread_name(CATCH_UP).enable_all().build().unwrap();
        let (address, incoming) = listen::incoming(listen::Purpose::Clients, "127.0.0.1:0".parse().unwrap()).unwrap();
        let (service, (closing, closed)) = (Threads::default(), watch::channel(false));
        let known = |_| Arc::new(Connection::new(Quota::default(), Room::new(1), 1));
        tokio::spawn(serve(incoming, Routes::new(service.clone()), known, catch_up.handle().clone(), closed));
        Self { address, service, closing, catch_up: Some(catch_up) }
    }

    async fn connect(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.address)).unwrap().connect().await.unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.catch_up.take().unwrap().shutdown_background();
    }
}

fn request(method: &str) -> http::Request<Body> {
    http::Request::post(format!("/quorate.v1.Log/{method}")).body(Body::empty()).unwrap()
}

async fn begin(channel: &Channel, request: http::Request<Body>) -> http::Response<Body> {
    let mut channel = channel.clone();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    channel.call(request).await.unwrap()
}

/// A letter for the thread of each call: `s`hard or `c`atch-up.
async fn threads(channel: &Channel, methods: &[&str]) -> String {
    let mut letters = String::new();
    for method in methods {
        let body = begin(channel, request(method)).await.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.len(), 1 + if method.starts_with("Fetch") { 1 << 20 } else { 0 });
        letters.push(body[0].into());
    }
    letters
}

#[tokio::test]
async fn a_connection_is_served_by_the_catch_up_threads_while_it_reads_behind_the_tail_and_no_other_one() {
    let node = Node::start();
    let (reader, other) = (node.connect().await, node.connect().await);
    assert_eq!(threads(&reader, &["Fetch/tail/1", "Fetch/behind/1", "Fetch/behind/2", "Fetch/tail/2"]).await, "sscc");
    assert_eq!(threads(&other, &["Fetch/tail/2", "Outcome"]).await, "ss");
    assert_eq!(threads(&reader, &["Fetch/tail/4", "Fetch/tail/4"]).await, "cs");
    assert_eq!(threads(&reader, &["Fetch/behind/5", "Outcome", "Fetch/behind/5", "Fetch/behind/5"]).await, "sssc");
}

#[tokio::test]
async fn a_connection_that_publishes_comes_back_at_once_and_for_good_with_its_open_streams() {
    let node = Node::start();
    let both = node.connect().await;
    let mut open = begin(&both, request("Subscribe")).await.into_body();
    let mut pushed = async || {
        node.service.0.notify_one();
        open.frame().await.unwrap().unwrap().into_data().unwrap()
    };
    assert_eq!(pushed().await, "s");
    threads(&both, &["Fetch/behind/1"]).await;
    assert_eq!(pushed().await, "c");
    assert_eq!(threads(&both, &["PublishOnce", "Fetch/behind/2", "Fetch/behind/3"]).await, "sss");
    assert_eq!(pushed().await, "s");
}

#[tokio::test]
async fn nothing_is_lost_of_answers_that_are_under_way_while_their_connection_moves_to_and_fro() {
    let node = Node::start();
    let reader = node.connect().await;
    let one = async |first: u32| {
        let mut letters = String::new();
        for second in (first..200).step_by(4) {
            let from = if second % 3 == 0 { "behind" } else { "tail" };
            letters += &threads(&reader, &[&format!("Fetch/{from}/{}", second * 2)]).await;
        }
        letters
    };
    let letters = futures::future::join_all((0..4).map(one)).await.concat();
    assert!(letters.len() == 200 && letters.contains('s') && letters.contains('c'), "{letters}");
}

#[tokio::test]
async fn a_closing_node_ends_connections_wherever_they_are_and_takes_no_more() {
    let node = Node::start();
    let mut reader = node.connect().await;
    assert_eq!(threads(&reader, &["Fetch/behind/1", "Fetch/behind/1"]).await, "sc");
    node.closing.send_replace(true);
    // The listener and each connection have a receiver.
    node.closing.closed().await;
    let ready = std::future::poll_fn(|context| reader.poll_ready(context)).await;
    assert!(ready.is_err() || reader.call(request("Outcome")).await.is_err());
}

#[tokio::test]
async fn a_call_ends_at_its_deadline() {
    let mut late = request("Never");
    late.headers_mut().insert("grpc-timeout", "20m".parse().unwrap());
    let answer = call(Routes::new(Threads::default()), late).await.unwrap();
    assert_eq!(Status::from_header_map(answer.headers()).map(|status| status.code()), Some(Code::DeadlineExceeded));
    let of = |text: &str| deadline(&[("grpc-timeout".parse().unwrap(), text.parse().unwrap())].into_iter().collect());
    let micros = ["2H", "2M", "2S", "2m", "2u", "99999999n"].map(|text| of(text).unwrap().as_micros());
    assert_eq!(micros, [7_200_000_000, 120_000_000, 2_000_000, 2_000, 2, 99_999]);
    assert_eq!(["", "S", "2", "2s", "-2S"].map(of), [None; 5]);
}
