fn ask_quorum(asker: &Asker, replicas: &[Pid], msg: &'static str) -> Option<Vec<Envelope>> {
    let (caller, results) = asker.calls();
    for &replica in replicas {
        caller.start(replica, &[replica], msg, Duration::from_secs(30));
    }

    let majority = replicas.len() / 2 + 1;
    let mut possible = replicas.len();
    let mut answers = Vec::new();
    while answers.len() < majority && possible >= majority {
        match results.recv().ok()? {
            (_, Ok(answer)) => answers.push(answer),
            (replica, Err(error)) => {
                eprintln!("replica {replica} does not count: {error}");
                possible -= 1;
            }
        }
    }
    // Dropping the results would withdraw the questions to slow replicas.
    results.detach();
    (answers.len() == majority).then_some(answers)
}
