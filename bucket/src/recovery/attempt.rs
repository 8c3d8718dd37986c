//! Remembers the folder into which a recovery copies, so that the same command can continue it.

use quorate_proto::ids::TopicId;

use crate::{Bucket, BucketError};

/// The folder, beside those of a cluster's topics, that has one object for each unfinished recovery.
const FOLDER: &str = "recoveries";

/// The recovery of one source under one name, until its topic is created. The methods fail with `Unavailable`.
pub struct Attempt {
    folder: Bucket,
    name: String,
    topic: TopicId,
}

impl Attempt {
    /// Continues an earlier attempt, or begins one with a new topic ID. `cluster` is the destination cluster's folder.
    pub async fn open(cluster: &Bucket, source: TopicId, topic_name: &str) -> Result<Self, BucketError> {
        let folder = cluster.folder(FOLDER);
        let name = format!("{source}/{topic_name}");
        let earlier = match folder.get(&name).await {
            Ok(content) => TopicId::from_slice(&content),
            Err(error) if error.is_damage() => None,
            Err(error) => return Err(error),
        };
        let attempt = Self { folder, name, topic: earlier.unwrap_or_else(|| TopicId(rand::random())) };
        attempt.remember().await.map(|()| attempt)
    }

    /// The ID of the topic to create.
    #[must_use]
    pub fn topic(&self) -> TopicId {
        self.topic
    }

    /// Lets the next attempt use the same folder. No topic may have its ID.
    pub async fn remember(&self) -> Result<(), BucketError> {
        self.folder.replace(&self.name, self.topic.to_bytes().to_vec().into()).await
    }

    /// Must precede the creation of the topic, so that no later attempt writes into the folder of an existing one.
    pub async fn forget(&self) -> Result<(), BucketError> {
        self.folder.delete(std::slice::from_ref(&self.name)).await
    }
}
