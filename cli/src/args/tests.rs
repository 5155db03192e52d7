//! Tests that the documented command lines parse and that invalid ones are rejected.

use clap::CommandFactory;

use super::*;

#[test]
fn clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

const DOCUMENTED_COMMANDS: &[&str] = &[
    "altair-cli topic create orders --rf 3",
    "altair-cli topic create orders --rf 3 --partitions 12 --retention 7d -c max_batch_bytes=4MiB",
    "altair-cli topic list --watch",
    "altair-cli topic list --watch=500ms -o json",
    "altair-cli topic describe orders payments",
    "altair-cli topic update orders --partitions 24 --reset retention_ms,segment_bytes",
    "altair-cli topic delete orders --yes",
    "altair-cli partition list orders",
    "altair-cli partition transfer-leader orders/3 --to 2",
    "altair-cli partition recover orders/0 bills --unsafe",
    "altair-cli partition recover --all --dry-run",
    "altair-cli cluster recover --dry-run",
    "altair-cli cluster recover --unsafe --gone 2,3",
    "altair-cli cluster recover --unsafe --yes",
    "altair-cli produce orders --key a hello",
    "altair-cli produce packages --delimiter \\n\\n --key-field Package",
    "altair-cli produce orders -H trace=1 -H a=b --acks leader -z zstd --file x",
    "altair-cli produce orders --format csv --key-column id --value-column name --header-column a --separator ;",
    "altair-cli produce orders --format json --start-at 4711 --partition 3",
    "altair-cli produce orders --delimiter= --file x",
    "altair-cli consume orders --from earliest",
    "altair-cli consume orders --from -100",
    "altair-cli consume orders --from 10..-5 -n 3 --partition 1,2",
    "altair-cli consume orders --to @-15m",
    "altair-cli consume orders --follow -o json",
    "altair-cli consume orders --group billing",
    "altair-cli consume payments.> --group billing --follow -n 5",
    "altair-cli group list bill --watch",
    "altair-cli group describe billing fraud",
    "altair-cli group lag --partitions -o json",
    "altair-cli group seek billing --to -100 --topic orders --dry-run",
    "altair-cli group seek billing --shift -5 --partition orders/3,orders/4 --yes",
    "altair-cli group delete billing --yes",
    "altair-cli group delete-offsets billing --topic clicks,views --dry-run",
    "altair-cli group pause billing",
    "altair-cli group resume billing",
    "altair-cli group create billing --topic orders --mode queue",
    "altair-cli group create billing --topic orders --topic pay.> --mode keyed-queue --lease 30s --max-attempts 5 --dlq orders.dlq --backoff 1s..10m --ttl 1d --filter key=7",
    "altair-cli group create reports --topic orders --mode stream --from latest --dry-run",
    "altair-cli group update billing --ttl none --dlq= --filter=",
    "altair-cli queue receive billing -n 10 --lease 1m --wait 10s -o json",
    "altair-cli queue ack billing orders/3@4711:1f000000025e6c1a2b orders/3@4711-4790:1f000000025e6c1a2b",
    "altair-cli queue ack billing -",
    "altair-cli queue release billing orders/3@4711:1f000000025e6c1a2b --after 10s",
    "altair-cli queue fail billing orders/3@4711:1f000000025e6c1a2b --reason down",
    "altair-cli queue reject billing orders/3@4711:1f000000025e6c1a2b --reason no",
    "altair-cli queue extend billing orders/3@4711:1f000000025e6c1a2b --lease 5m",
    "altair-cli sub create billing --topic orders --url https://shop.example/x --order-by key --max-attempts 20 --backoff 1s..10m --dlq orders.dlq",
    "altair-cli sub create billing --topic orders --url https://shop.example/x --batch 100 --rate 50 --request-timeout 10s --header a:b -H @f --header-env c=D --from earliest",
    "altair-cli sub list bill --watch",
    "altair-cli sub describe billing fraud",
    "altair-cli sub test billing",
    "altair-cli sub pause billing",
    "altair-cli sub resume billing",
    "altair-cli sub replay billing --from -100 --topic orders --yes",
    "altair-cli sub replay billing --from @-1h --dry-run",
    "altair-cli sub update billing --url https://shop.example/y --rate 20",
    "altair-cli sub create eu --topic orders --to orders.eu --order-by none --filter key=7",
    "altair-cli sub update eu --to orders.all",
    "altair-cli consume orders --group billing --filter key=7",
    "altair-cli sub delete billing --yes",
    "altair-cli sub rotate-secret billing --overlap 1h",
    "altair-cli dlq list",
    "altair-cli dlq list orders.dlq --reason attempts --key 7 -n 5",
    "altair-cli dlq inspect orders.dlq --from @-1h --until 2026-11-20T10:00Z",
    "altair-cli dlq redrive orders.dlq --id orders.dlq/0@12,orders.dlq/0@13 --dry-run",
    "altair-cli dlq drop orders.dlq --from -15m --yes",
    "altair-cli delayed list --topic orders",
    "altair-cli delayed cancel a b",
    "altair-cli message trace orders/3@4711",
    "altair-cli produce orders --delay 10m hello",
    "altair-cli produce orders --at 2026-12-24T18:00Z --ttl 1h hello",
    "altair-cli backup create nightly --to /mnt/backups --topic orders",
    "altair-cli backup restore nightly --from /mnt/backups --topic orders --as orders-friday --until 2026-11-20T10:00Z",
    "altair-cli backup restore nightly --from /mnt/backups --at -2h --rf 1 --dry-run",
    "altair-cli cluster status",
    "altair-cli cluster health --wait --timeout 30s",
    "altair-cli broker list --addr a:1,b:2",
    "altair-cli broker describe 3",
    "altair-cli verify run --minutes 5",
    "altair-cli verify run --duration 90s --partitions 12 --rf 3 --writers 8 --readers 0 --with transfers --yes",
    "altair-cli verify run --keep kept --keep-topic --topic-prefix mine -o json",
    "altair-cli verify report kept/a.jsonl kept/b.jsonl",
    "altair-cli log dump data",
    "altair-cli log dump data --records --topic orders",
    "altair-cli bench produce --record-size 100 --acks leader --duration 30s --rf 3",
    "altair-cli bench produce --scenario realistic -o json",
    "altair-cli bench consume --preload 1GiB",
    "altair-cli bench e2e --rate 1000 --record-size 1KiB",
    "altair-cli error ALT-2107",
    "altair-cli completion zsh",
    "altair-cli version",
];

#[test]
fn documented_commands_parse() {
    for line in DOCUMENTED_COMMANDS {
        Cli::try_parse_from(line.split(' ')).unwrap_or_else(|e| panic!("{line}: {e}"));
    }
}

#[test]
fn schedule_is_an_alias_of_delayed() {
    for noun in ["delayed", "schedule"] {
        let cli = Cli::try_parse_from(["altair-cli", noun, "cancel", "3@17", "--if-exists"]).unwrap();
        assert!(matches!(cli.command, Command::Delayed(DelayedRecordsCommand::Cancel { .. })), "{noun}");
        assert!(cli.existence_flag.is_set(), "{noun}");
    }
}

#[test]
fn suggested_commands_repeat_the_connection_flags() {
    let line = ["altair-cli", "--addr", "a:1,b:2", "--ca", "my ca.crt", "--user", "ann", "--tls", "version"];
    let global = Cli::try_parse_from(line).unwrap().global;
    assert_eq!(global.connection_flags(|_| None), " --addr a:1,b:2 --ca 'my ca.crt' --user ann --tls");
    let env = |name: &str| (name == "ALTAIR_CA").then(|| "my ca.crt".to_owned());
    assert_eq!(global.connection_flags(env), " --addr a:1,b:2 --user ann --tls");
    assert_eq!(global.admin_flags(env), " --addr a:1,b:2 --tls");
}

#[test]
fn invalid_arguments_are_usage_errors() {
    for line in [
        "altair-cli produce orders value --file x",
        "altair-cli produce orders value --format json",
        "altair-cli produce orders --format xml",
        "altair-cli produce orders --start-at 0",
        "altair-cli produce orders --key a --key-field b",
        "altair-cli consume orders --follow --to latest",
        "altair-cli consume orders --from never",
        "altair-cli consume orders --group billing --partition 3",
        "altair-cli consume orders --group billing --to latest",
        "altair-cli consume",
        "altair-cli group seek billing",
        "altair-cli group delete-offsets billing",
        "altair-cli group seek billing --to latest --shift 3",
        "altair-cli produce orders --acks most",
        "altair-cli topic create",
        "altair-cli topic create x --partitions 0",
        "altair-cli topic create x --rf 0",
        "altair-cli topic update x --partitions 0",
        "altair-cli bench produce --scenario size --rate 5",
        "altair-cli bench produce --in-flight 17",
        "altair-cli bench e2e --rate fast",
        "altair-cli topic list -o xml",
        "altair-cli verify run --minutes 1 --duration 60s",
        "altair-cli verify run --minutes 0",
        "altair-cli verify run --with kills",
        "altair-cli verify report",
        "altair-cli group create billing --mode queue",
        "altair-cli group create billing --topic orders",
        "altair-cli group create billing --topic orders --mode pile",
        "altair-cli group create billing --topic orders --mode queue --backoff 10m..1s",
        "altair-cli group create billing --topic orders --mode queue --from 4711",
        "altair-cli queue receive",
        "altair-cli queue receive billing -n 0",
        "altair-cli queue ack billing",
        "altair-cli sub create billing --topic orders",
        "altair-cli sub create eu --topic orders --to orders.eu --header a:b",
        "altair-cli sub replay billing",
        "altair-cli sub replay billing --from latest --topic=",
        "altair-cli group seek billing --to latest --topic=",
        "altair-cli group seek billing --to latest --topic orders,",
        "altair-cli dlq redrive",
        "altair-cli dlq list orders.dlq --reason bored",
        "altair-cli dlq list orders.dlq --from 4711",
        "altair-cli delayed cancel",
        "altair-cli mirror create eu --topic orders",
        "altair-cli mirror create eu --from a:1 --topic orders --source-user ann",
        "altair-cli mirror switchover eu --cancel --force",
        "altair-cli produce orders --delay 10m --at 2026-12-24T18:00Z hello",
        "altair-cli produce orders --at -15m hello",
        "altair-cli produce orders --delay soon hello",
        "altair-cli --timeout soon version",
    ] {
        assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
    }
}
