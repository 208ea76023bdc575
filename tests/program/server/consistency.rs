//! Commands agree on their options, on the names of sizes and on the numbers of tasks.

use slotkeeper_testkit::wait::until;

use super::submitting::site;

#[test]
fn sizes_and_definitions_come_back_as_they_were_given() {
    let site = site(&[]);
    let _agent = site.agent_named("w", &["--allow-commands", "--total-profile", "cpu=2,mem=2G"]);
    site.prints("echo 'queues: {lab: {maximum: {mem: 4G}}}' >q.yaml; sk queues apply -f q.yaml");
    site.prints("sk queues apply q.yaml; sk queues apply --file - <q.yaml");
    site.refuses("sk queues apply q.yaml -f q.yaml", "cannot be used with");
    site.refuses("sk submit --file q.yaml", "`submit -f FILE`");

    site.must("alloc job --create-job --queue lab --profile cpu=1,mem=1G --wait 60s");
    for line in
        ["jobs get job", "workers get w", "queues get lab", "alloc job --dry-run --profile cpu=1,mem=1G"]
    {
        let shown = site.must(line);
        assert!(shown.contains("mem=1GiB") && !shown.contains("heap"), "{line}: {shown}");
    }

    site.prints("sk submit b --wait -- true; sk jobs get b -o json | sk jobs put b -f -");
}

#[test]
fn a_task_of_a_service_is_the_same_running_process_in_logs_cp_and_exec() {
    let site = site(&[]).with_launcher_keys("exec = true");
    let _agent = site.agent(&[]);
    site.prints(
        "sk jobs put web
         sk requirements put web --name r --desired 1 --launcher sh -- 'echo $SLOTKEEPER_ALLOCATION_ID | tee id; exec sleep 600'",
    );
    let logged = || site.shell("sk logs web --task 0").1.trim_end().to_owned();
    until("the first replica has written", || !logged().is_empty());

    let first = logged();
    site.must(&format!("release web {first}"));
    until("the log is that of its replacement", || ![first.as_str(), ""].contains(&logged().as_str()));
    assert_eq!(site.prints("sk exec web --task 0 -- printenv SLOTKEEPER_ALLOCATION_ID"), logged());
    assert_eq!(site.prints("sk cp web:id . --task 0; cat id"), logged());
}

#[test]
fn cancel_says_how_to_stop_a_named_run() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints("sk run named -- true");
    site.refuses("sk jobs cancel named", "`slotkeeper release named --all`");
}

#[test]
fn a_pattern_of_cp_follows_the_links_that_a_pattern_of_results_follows() {
    let site = site(&[]);
    let _agent = site.commands_agent("w");
    site.prints(
        "sk submit j --wait --result 'latest/*.pt' -- sh -c \
         'mkdir v2; touch v2/m.pt; ln -s v2 latest; ln -s . circle; ln -s nowhere lost'",
    );

    for (path, files) in [("", "latest/m.pt"), ("l*/*.pt", "latest/m.pt"), ("lat*", "latest/m.pt")] {
        let copy = format!("rm -rf got; sk cp 'j:{path}' got; find got -type f -printf '%P\\n'");
        assert_eq!(site.prints(&copy), files, "{path}");
    }
    assert!(!site.prints("sk cp 'j:**/*.pt' all; find all").contains("circle"));
}
