mod api;
mod board;
mod chat;
#[cfg(test)]
mod previous;
#[cfg(test)]
mod tests;

fn main() -> std::process::ExitCode {
    raft_service::Program::new(board::Board::default).worker("chat", chat::deliver).run()
}
