//! Tiered storage. `s3` uses a real S3 server, and the others a `file://` store.

mod faults;
mod fixture;
mod gaps;
mod history;
mod recovery;
mod s3;
mod seaweed;
