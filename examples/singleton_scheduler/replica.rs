//! One process of the drill: runs the scheduler, and reports its terms on its output.

use std::io::Read;
use std::time::Duration;

use aws_sdk_dynamodb::Client;
use dynamo_elector::{LeadershipView, Transition};
use futures::StreamExt;

use super::options::Options;
use super::scheduler;

/// If more time passes between two reads of the clock, the process was frozen.
const FROZEN: Duration = Duration::from_secs(1);

pub(super) async fn run(options: &Options, name: String) -> anyhow::Result<()> {
    std::thread::spawn(|| {
        // The drill never writes to this pipe. It closes when the drill ends, and then the replica ends, too.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(1);
    });
    let (client, builder) = options.connect().await?;
    let locks = builder.owner(&name).timing(options.timing()?).build().await?;
    let service = scheduler::start(&locks, client.clone(), options.table.clone())?;

    let mut transitions = service.elector().transitions_from_latest();
    while let Some(transition) = transitions.next().await {
        match transition {
            Transition::Elected { fencing_token, .. } => {
                println!("elected {fencing_token}");
                if let Some(view) = service.elector().leadership() {
                    tokio::spawn(watch_for_freeze(client.clone(), options.table.clone(), view));
                }
            }
            Transition::Demoted { reason, .. } => println!("demoted ({reason})"),
            _ => {}
        }
    }

    service.join().await?;
    println!("stopped");
    Ok(())
}

/// Is always between a check and a write. If the process is frozen there, the next check must fail, and the fence must
/// refuse the write that had already passed its check.
async fn watch_for_freeze(client: Client, table: String, view: LeadershipView) {
    let stop = view.cancelled();
    tokio::pin!(stop);
    loop {
        let checked = view.is_valid();
        let before = tokio::time::Instant::now();
        // This is the pause between check and write, so it ignores the token.
        tokio::time::sleep(Duration::from_millis(20)).await;
        if checked && before.elapsed() > FROZEN {
            if view.is_valid() {
                // A pause shorter than the lease.
                println!("thawed valid");
                continue;
            }
            println!("thawed deposed");
            let accepted = scheduler::store_tick(&client, &table, 0, &view.fence()).await;
            println!("late {}", if accepted.is_ok() { "accepted" } else { "refused" });
            return;
        }
        if futures::FutureExt::now_or_never(stop.as_mut()).is_some() {
            return;
        }
    }
}
