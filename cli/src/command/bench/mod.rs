//! The `bench` command: measures the throughput and latency of a cluster from the client's point of view.
//!
//! All traffic goes through the same SDK that applications use. A record's latency is measured until the
//! application receives its acknowledgement or the record itself. The warm-up period is excluded. Records
//! that are still in flight at the end of the measurement window are awaited, and count toward latency and
//! failures but not toward throughput.

pub(crate) mod args;
mod consume;
mod e2e;
mod produce;
mod report;
mod resource_usage;
mod statistics;
mod topic_setup;
mod workload;

use args::BenchCommand;
use report::RESULT;
use topic_setup::with_bench_topic;

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Runs one benchmark.
pub(crate) async fn run(context: &CommandContext, bench: BenchCommand) -> Result<(), CommandFailure> {
    if context.out.print_field_help(&RESULT)? {
        return Ok(());
    }
    let (result, next) = match &bench {
        BenchCommand::Produce(args) => (
            with_bench_topic(context, &args.target, |topic| produce::measure(context, args, topic)).await?,
            "next: altair-cli bench consume   |   altair-cli bench e2e --rate 1000",
        ),
        BenchCommand::Consume(args) => (
            with_bench_topic(context, &args.target, |topic| consume::measure(context, args, topic)).await?,
            "next: altair-cli bench e2e --rate 1000",
        ),
        BenchCommand::E2e(args) => (
            with_bench_topic(context, &args.target, |topic| e2e::measure(context, args, topic)).await?,
            "next: altair-cli bench produce   |   altair-cli bench e2e --help",
        ),
    };
    result.show(context, next)
}
