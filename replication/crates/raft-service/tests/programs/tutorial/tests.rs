use raft_service::testing::{Failure, Rng, simulation};

use super::board::{Board, Command, Task};

fn random_command(board: &Board, random: &mut Rng) -> Command {
    let team = if random.bool() { "red" } else { "blue" }.to_owned();
    let title = format!("task {}", random.u8(..5));
    let owner = random.bool().then(|| "Ada".to_owned());
    match random.u8(..10) {
        0 => Command::Clear { team },
        1 => Command::Announced { id: board.outbox.last() },
        _ => Command::Add { team, task: Task { title, owner } },
    }
}

fn each_team_has_a_feed(board: &Board) -> bool {
    board.tasks.keys().all(|team| board.changes.contains_key(team))
}

#[test]
fn all_copies_agree() -> Result<(), Failure> {
    simulation(Board::default, random_command)
        .invariant("each team has a feed", each_team_has_a_feed)
        .seeds(0..5)
        .upgrade_from(super::previous::Board::default)
        .run()
}
