//! `error`: the table of errors, offline.

use wire::error_code::ErrorCode;

use crate::context::Context;
use crate::exit::{Failure, exit_code};
use crate::output::{View, kind};

kind! {
    ERRORS = "errors" [
        code "CODE", name "NAME", grpc_code "GRPC" Number + wide, http_status "HTTP" Number + wide,
        kafka_number "KAFKA" Number + wide, exit_code "EXIT" Number + wide, retriable "RETRIABLE",
        definite "DEFINITE", title "MEANING"
    ] shown(code: ErrorCode)
    code: "string", "stable code, the same everywhere" = code.code();
    name: "string", "its name" = code.name();
    title: "string", "what happened" = code.title();
    cause: "string", "why it happens" = code.cause();
    next_step: "string", "what to do" = code.next_step();
    command: "string or null", "the command that helps; <topic> and <group> stand for names" = code.command();
    grpc_code: "number", "gRPC status" = code.grpc_code();
    http_status: "number", "HTTP status" = code.http_status();
    kafka_number: "number", "error number of the Kafka protocol" = code.kafka_number();
    exit_code: "number", "exit code of altair-cli" = exit_code(code);
    retriable: "boolean", "the same request may succeed later or elsewhere" = code.retriable();
    definite: "boolean", "the request certainly had no effect" = code.definite();
}

pub(crate) fn run(context: &Context, code: Option<&str>) -> Result<(), Failure> {
    context.out.explained(&ERRORS)?;
    let Some(code) = code else {
        return context.out.show(View::list(&ERRORS, ErrorCode::ALL.iter().map(|row| shown(*row)).collect()));
    };
    let found = ErrorCode::from_code(code).or_else(|| ErrorCode::from_name(code)).ok_or_else(|| {
        Failure::usage(format!("there is no error {code:?}"), "to list all errors: altair-cli error")
    })?;
    context.out.show(View::one(&ERRORS, shown(found)).detail(explained(found)))
}

fn explained(code: ErrorCode) -> String {
    let retriable = if code.retriable() { "a retry may help" } else { "a retry does not help" };
    let definite = if code.definite() { "it certainly had no effect" } else { "it may have had an effect" };
    format!(
        "{code} {}: {}\n\n{}\n\n{retriable}; {definite}\ngRPC status {}, HTTP {}, Kafka {}, exit code {}",
        code.name(),
        code.title(),
        crate::terminal::with_connection_flags(code.help()),
        code.grpc_code(),
        code.http_status(),
        code.kafka_number(),
        exit_code(code)
    )
}
