use std::collections::BTreeSet;

use super::*;

const KILL: &str = "[[faults]]\nkind = \"kill\"\ntargets = [\"leader\"]\n";

#[test]
fn every_plan_file_is_built_in_under_its_own_name() {
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/plans")).unwrap();
    let files: BTreeSet<String> = folder.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert_eq!(builtin().map(|(plan, _)| format!("{}.toml", plan.name)).collect::<BTreeSet<_>>(), files);
}

#[test]
fn an_invalid_plan_is_refused_with_the_name_of_the_key() {
    let loss = "[[faults]]\nkind = \"loss\"\ntargets = [\"leader\"]\nduration = \"5s\"\n";
    for (text, key) in [
        (format!("sede = 1\n{KILL}"), "sede"),
        (format!("[load]\nrate = 0\n{KILL}"), "load.rate"),
        (format!("[load]\nrate = \"fast\"\n{KILL}"), "load.rate"),
        (format!("[objectives]\nmax_gap = \"2 parsecs\"\n{KILL}"), "objectives.max_gap"),
        (format!("cluster = \"installed\"\nallow_majority = true\n{KILL}"), "allow_majority"),
        (format!("{KILL}[[faults]]\nkind = \"explode\"\n"), "faults[1].kind"),
        (format!("{KILL}percent = 3\n"), "faults[0].percent"),
        (format!("{KILL}duration = \"100years\"\n"), "faults[0].duration"),
        (loss.to_owned(), "faults[0].percent"),
        (format!("{loss}percent = 130\n"), "faults[0].percent"),
        (format!("cluster = \"installed\"\n{loss}percent = 30\n"), "faults[0].kind"),
        ("[[faults]]\nkind = \"pause\"\ntargets = [\"leader\"]\n".to_owned(), "faults[0].duration"),
        (KILL.replace("leader", "consumer"), "load.consumers"),
        (format!("[load]\nconsumers = 3\n{}percent = 3\n", loss.replace("leader", "consumer")), "faults[0].targets"),
        (format!("[objectives]\nmax_effect_gap = \"5s\"\n{KILL}"), "load.consumers"),
        (format!("[load]\nconsumers = 3\n[objectives]\nmax_takeover = \"1s\"\n{KILL}"), "objectives.max_takeover"),
        (KILL.replace("leader", "kafka-coordinator"), "load.kafka"),
        (format!("[load]\nkafka = true\nconsumers = 3\n{KILL}"), "load.consumers"),
        (KILL.replace("kill", "kill-during-upload"), "load.tiered"),
        (KILL.replace("kill", "kill-during-upload").replace("leader", "node-1"), "faults[0].targets"),
        (format!("cluster = \"installed\"\n[load]\ntiered = true\n{KILL}"), "load.tiered"),
        ("faults = []".to_owned(), "faults"),
        (String::new(), "faults"),
    ] {
        let error = Plan::parse(&format!("name = \"test\"\n{text}")).unwrap_err().to_string();
        assert!(error.contains(&format!("`{key}`")), "{key}: {error}");
    }
    assert!(Plan::parse(&format!("name = \"../escape\"\n{KILL}")).unwrap_err().to_string().contains("`name`"));
}

#[test]
fn the_weekly_plan_always_kills_a_data_node_and_sometimes_an_observer() {
    let targets = |seed| {
        let plan = weekly(seed, ClusterKind::Installed, Duration::ZERO, Default::default()).unwrap();
        plan.faults[0].targets.clone()
    };
    assert!((0..300).all(|seed| targets(seed)[0] == Target::RandomNode && targets(seed) == targets(seed)));
    let with_observer = (0..300).filter(|seed| targets(*seed).contains(&Target::RandomObserver)).count();
    assert!((70..130).contains(&with_observer), "{with_observer}");
}

#[test]
fn the_weekly_plan_kills_a_consumer_if_its_load_has_any() {
    let settings = (Load { consumers: 3, ..Load::default() }, Objectives::default(), Abort::default());
    let plan = weekly(1, ClusterKind::Installed, Duration::ZERO, settings).unwrap();
    assert!(plan.faults[0].kills_consumer());
    assert_eq!(plan.objectives.max_effect_gap, Some(Duration::from_secs(5)));
}

#[test]
fn only_a_plan_without_private_faults_can_run_on_an_installed_cluster() {
    let installed = |name: &str| builtin().find(|(plan, _)| plan.name == name).unwrap().0.installed();
    assert_eq!(installed("consumer-and-leader-killed").unwrap().cluster, ClusterKind::Installed);
    assert!(installed("object-store-down").is_err() && installed("leader-killed-during-upload").is_err());
    assert!(installed("disk-full").unwrap_err().to_string().starts_with("disk-full: `faults[0].kind`"));
}
