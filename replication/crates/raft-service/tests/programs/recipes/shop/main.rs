mod mail;
mod state;
mod webhook;

fn main() -> std::process::ExitCode {
    let secret = std::env::var("WEBHOOK_SECRET").expect("WEBHOOK_SECRET must be set");
    let program = raft_service::Program::new(state::Shop::default);
    let program = program.routes(move |server| webhook::route(server, &secret));
    program.worker("mail", mail::deliver).run()
}
