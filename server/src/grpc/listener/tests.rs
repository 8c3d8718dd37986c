//! The listener in front of a stub service.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::server::NamedService;
use tonic::transport::Endpoint;
use tonic::Code;

use super::*;
use crate::broker::tests::node;

/// Answers every method with an empty body, except `Never`.
#[derive(Clone)]
struct Stub;

impl NamedService for Stub {
    const NAME: &'static str = "quorate.v1.Log";
}

impl Service<http::Request<Body>> for Stub {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match request.uri().path().ends_with("Never") {
            true => Box::pin(std::future::pending()),
            false => Box::pin(std::future::ready(Ok(http::Response::new(Body::empty())))),
        }
    }
}

fn request(method: &str) -> http::Request<Body> {
    http::Request::post(format!("/quorate.v1.Log/{method}")).body(Body::empty()).unwrap()
}

#[tokio::test]
async fn a_closing_node_ends_its_connections_and_accepts_no_more() {
    let (address, incoming) = accept::incoming(accept::Purpose::Clients, "127.0.0.1:0".parse().unwrap(), None).unwrap();
    let node = node();
    let broker = Arc::clone(&node.broker);
    let listener = tokio::spawn(async move { serve(incoming, Routes::new(Stub), &broker).await });
    let mut client = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let mut is_answered = async || {
        std::future::poll_fn(|context| client.poll_ready(context)).await.is_ok()
            && client.call(request("Fetch")).await.is_ok()
    };
    assert!(is_answered().await);
    node.closing.send_replace(true);
    listener.await.unwrap();
    // Each connection holds a receiver, and so does the broker.
    while node.closing.receiver_count() > 1 {
        tokio::task::yield_now().await;
    }
    assert!(!is_answered().await);
}

#[tokio::test]
async fn a_call_ends_at_its_deadline() {
    let mut late = request("Never");
    late.headers_mut().insert("grpc-timeout", "20m".parse().unwrap());
    let answer = call(Routes::new(Stub), late).await.unwrap();
    assert_eq!(Status::from_header_map(answer.headers()).map(|status| status.code()), Some(Code::DeadlineExceeded));
    let of = |text: &str| deadline(&[("grpc-timeout".parse().unwrap(), text.parse().unwrap())].into_iter().collect());
    let micros = ["2H", "2M", "2S", "2m", "2u", "99999999n"].map(|text| of(text).unwrap().as_micros());
    assert_eq!(micros, [7_200_000_000, 120_000_000, 2_000_000, 2_000, 2, 99_999]);
    assert_eq!(["", "S", "2", "2s", "-2S"].map(of), [None; 5]);
}
