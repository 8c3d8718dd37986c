use bytes::Bytes;
use quorate_proto::ids::{PartitionNo, Term, TopicId};
use quorate_proto::internal::Manifest;
use quorate_proto::tiering::{JobId, ObjectName};

use crate::{Bucket, BucketError, PartitionFolder};

fn bucket() -> (tempfile::TempDir, Bucket) {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::open(&format!("file://{}", dir.path().display())).unwrap();
    (dir, bucket)
}

#[test]
fn a_wrong_url_is_explained_without_repeating_its_secrets() {
    for (url, hint) in [
        ("archive", "s3://BUCKET"),
        ("gs://archive", "s3://BUCKET"),
        ("file://relative/folder", "file:///FOLDER"),
        ("s3://id:hunter2@archive", "AWS_SECRET_ACCESS_KEY"),
        ("s3://archive?secret_access_key=hunter2", "unknown parameter"),
        ("s3://localhost:9000/archive", "?endpoint="),
        ("s3://archive?endpoint=localhost:9000", "http[s]://"),
        ("s3://archive?endpoint=http://:hunter2@localhost", "http[s]://"),
        ("s3://archive?region=eu west", "letters"),
        ("s3://archive?server_side_encryption=rot13", "rot13"),
    ] {
        let error = Bucket::open(url).err().expect(url).to_string();
        assert!(error.contains(hint) && !error.contains("hunter2"), "{url}: {error}");
    }
}

#[test]
fn a_profile_ends_at_the_next_section() {
    let text = "[default]\naws_access_key_id = a\n\n[bank]\naws_access_key_id=b\naws_session_token = t==\n";
    assert_eq!(crate::connect::profile(text, "default"), [("aws_access_key_id", "a")].into());
    assert_eq!(crate::connect::profile(text, "bank")["aws_session_token"], "t==");
}

#[tokio::test]
async fn an_object_is_never_overwritten_and_an_outage_is_not_damage() {
    let (dir, bucket) = bucket();
    bucket.create("a", Bytes::from("first")).await.unwrap();
    bucket.create("a", Bytes::from("second")).await.unwrap_err();
    assert_eq!(bucket.get("a").await.unwrap(), "first");
    for beyond_the_end in [3..9, 7..9] {
        assert!(matches!(bucket.get_range("a", beyond_the_end).await, Err(BucketError::Corrupt(..))));
    }
    assert!(matches!(bucket.get("b").await, Err(BucketError::Missing(_))));
    drop(dir);
    assert!(matches!(bucket.get("a").await, Err(BucketError::Unavailable(_))));
    assert!(matches!(bucket.check().await, Err(BucketError::Unavailable(_))));
}

#[tokio::test]
async fn a_deposed_leaders_late_manifest_is_not_the_newest() {
    let (_dir, bucket) = bucket();
    let folder = PartitionFolder::new(&bucket, TopicId(1), PartitionNo(0));
    for (term, sequence) in [(10, 1), (9, 500)] {
        let manifest = Manifest { high_watermark: term, ..Manifest::default() };
        folder.write_manifest(ObjectName::Manifest(JobId { term: Term(term), sequence }), &manifest).await.unwrap();
    }
    assert_eq!(folder.newest_manifest().await.unwrap().unwrap().high_watermark, 10);
}
