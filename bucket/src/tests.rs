use bytes::Bytes;
use quorate_proto::ids::{ClusterId, PartitionNo, Term, TopicId};
use quorate_proto::internal::{Extent, Manifest};
use quorate_proto::tiering::{JobId, ObjectName};

use crate::recovery::{list_topics, Attempt};
use crate::{Bucket, BucketError, PartitionFolder};

const JOB: JobId = JobId { term: Term(1), sequence: 1 };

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
        ("s3://archive/a#hunter2?endpoint=http://localhost", "`#`"),
        ("file:///archive#1", "`#`"),
        ("file:///arch\tive", "control character"),
        ("s3://archive/a&region=b", "must follow `?`"),
        ("s3://archive?region=a&region=b", "more than once"),
        ("s3://archive?endpoint=http://localhost/%23a", "http[s]://"),
        ("s3://archive?sse_kms_key_id=k", "no effect"),
        ("s3://archive?disable_bulk_delete=perhaps", "perhaps"),
        ("s3://archive?region=eu west", "letters"),
        ("s3://archive?server_side_encryption=rot13", "rot13"),
    ] {
        let error = Bucket::open(url).err().expect(url).to_string();
        assert!(error.contains(hint) && !error.contains("hunter2"), "{url}: {error}");
    }
}

#[test]
fn every_documented_parameter_is_accepted() {
    let encryption = "server_side_encryption=aws:kms&sse_kms_key_id=k&sse_bucket_key_enabled=true";
    let server = "endpoint=http://localhost:1&region=r&virtual_hosted_style_request=false&disable_bulk_delete=true";
    Bucket::open(&format!("s3://archive/a?{server}&{encryption}")).unwrap();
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

#[tokio::test]
async fn a_topic_with_a_lost_or_implausible_manifest_is_listed_but_not_recovered() {
    let valid = Manifest { partition_count: 1, ..Manifest::default() };
    for (manifest, symptom) in [
        (None, "is missing"),
        (Some(Manifest { low_watermark: u64::MAX, end: u64::MAX, ..valid.clone() }), "too large"),
        (Some(Manifest { partition: 1, ..valid }), "describes partition 1"),
    ] {
        let (_dir, bucket) = bucket();
        let folder = PartitionFolder::new(&bucket.folder(ClusterId(1)), TopicId(1), PartitionNo(0));
        folder.create(ObjectName::Segment(Default::default(), JOB), Bytes::new()).await.unwrap();
        if let Some(manifest) = manifest {
            folder.write_manifest(ObjectName::RECOVERY, &manifest).await.unwrap();
        }
        let topics = list_topics(&bucket).await.unwrap();
        assert!(!topics[0].is_unfinished_copy);
        let error = topics[0].manifests(&bucket, &Default::default()).await.unwrap_err().cause;
        assert!(error.is_damage() && error.to_string().contains(symptom), "{error}");
    }
}

#[tokio::test]
async fn either_copy_of_a_manifest_or_a_page_is_enough_and_restores_the_other() {
    let (dir, bucket) = bucket();
    let folder = PartitionFolder::new(&bucket, TopicId(1), PartitionNo(0));
    let segments = vec![Extent { base: 0, end: 5, ..Extent::default() }];
    let page = folder.write_page(JOB, segments.clone()).await.unwrap();
    let manifest = Manifest { end: 5, extents: vec![page.clone()], ..Manifest::default() };
    folder.write_manifest(ObjectName::Manifest(JOB), &manifest).await.unwrap();
    for name in [page.name(), ObjectName::Manifest(JOB)] {
        for prefix in ["", "spare-"] {
            let path = dir.path().join(format!("{}/0/{prefix}{name}", TopicId(1)));
            let intact = std::fs::read(&path).unwrap();
            let mut flipped = intact.clone();
            flipped[intact.len() - 6] ^= 1;
            for content in [None, Some(&flipped[..]), Some(&intact[..7])] {
                content.map_or_else(|| std::fs::remove_file(&path), |bytes| std::fs::write(&path, bytes)).unwrap();
                assert_eq!(folder.newest_manifest().await.unwrap().as_ref(), Some(&manifest));
                assert_eq!(folder.segments_of(&page).await.unwrap(), segments);
                assert!(folder.mend(name).await.unwrap().is_some_and(|damage| damage.is_damage()));
                assert_eq!(std::fs::read(&path).unwrap(), intact);
            }
        }
        assert_eq!(folder.mend(name).await, Ok(None));
    }
    folder.delete(&[page.name(), ObjectName::Manifest(JOB)]).await.unwrap();
    assert_eq!(bucket.list().await, Ok(Vec::new()));
    assert!(folder.mend(page.name()).await.unwrap_err().is_damage());
}

#[tokio::test]
async fn an_attempt_is_continued_until_its_topic_is_created_and_its_copies_are_no_topic() {
    let (_dir, bucket) = bucket();
    let cluster = bucket.folder(ClusterId(1));
    let open = |name| Attempt::open(&cluster, TopicId(7), name);
    let first = open("default/ledger").await.unwrap();
    assert_eq!(open("default/ledger").await.unwrap().topic(), first.topic());
    assert_ne!(open("default/other").await.unwrap().topic(), first.topic());

    let folder = PartitionFolder::new(&cluster, first.topic(), PartitionNo(0));
    folder.create(ObjectName::Segment(Default::default(), JobId::default()), Bytes::new()).await.unwrap();
    assert!(list_topics(&bucket).await.unwrap()[0].is_unfinished_copy);
    folder.write_manifest(ObjectName::RECOVERY, &Manifest { recovered_at_us: 1, ..Manifest::default() }).await.unwrap();
    assert!(list_topics(&bucket).await.unwrap()[0].is_unfinished_copy);

    first.forget().await.unwrap();
    assert_ne!(open("default/ledger").await.unwrap().topic(), first.topic());
    folder.write_manifest(ObjectName::Manifest(JOB), &Manifest::default()).await.unwrap();
    assert!(!list_topics(&bucket).await.unwrap()[0].is_unfinished_copy);
}

#[test]
fn a_folder_of_another_user_is_reported() {
    let (dir, bucket) = bucket();
    assert_eq!(bucket.check_local_owner(), Ok(()));
    // Only root can give a folder away. For every other user, `/usr` belongs to another one.
    let is_given_away = std::os::unix::fs::chown(dir.path(), Some(65_534), None).is_ok();
    let bucket = if is_given_away { bucket } else { Bucket::open("file:///usr").unwrap() };
    assert!(bucket.check_local_owner().unwrap_err().to_string().contains("run this command as that user"));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}
