//! `get`: reads keys.

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, number, rest, switch, text};
use client::Channel;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use proto::methods::Method;

use super::keys;
use super::session::Session;
use super::v2::other_api::print_v2_note;
use crate::print::Format;

pub(super) fn command() -> Command {
    Command::new("get")
        .about("Gets the key or a range of keys")
        .override_usage("etcdctl get [options] <key> [range_end] [flags]")
        .arg(rest())
        .args([
            text("consistency", "Linearizable(l) or Serializable(s)").default_value("l"),
            switch("count-only", "Get only the count"),
            switch(
                "from-key",
                "Get keys that are greater than or equal to the given key using byte compare",
            ),
            switch("keys-only", "Get only the keys"),
            number("limit", "Maximum number of results"),
            number("max-create-rev", "Maximum create revision"),
            number("max-mod-rev", "Maximum modification revision"),
            number("min-create-rev", "Minimum create revision"),
            number("min-mod-rev", "Minimum modification revision"),
            text(
                "order",
                "Order of results; ASCEND or DESCEND (ASCEND by default)",
            ),
            switch("prefix", "Get keys with matching prefix"),
            switch(
                "print-value-only",
                "Only write values when using the \"simple\" output format",
            ),
            number("rev", "Specify the kv revision"),
            text(
                "sort-by",
                "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION",
            ),
            switch("stream", "Use the RangeStream RPC"),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let request = request(given)?;
    let session = Session::new(given)?;
    let mut printer = session.printer;
    let channel = session.channel().await?;
    let answer = if given.is_on("stream") {
        streamed(&session, &channel, &request).await?
    } else {
        channel.call_until(&request, session.deadline()).await?
    };
    if given.is_on("count-only") && printer.format != Format::Fields {
        let why = "--count-only is only for `--write-out=fields`";
        return Err(CommandError::bad_args(why));
    }
    if given.is_on("print-value-only") {
        if printer.format != Format::Simple {
            let why = "print-value-only is only for `--write-out=simple`";
            return Err(CommandError::bad_args(why));
        }
        printer.values_only = true;
    }
    printer.print(&answer)?;

    if answer.count == 0 && request.revision == 0 {
        print_v2_note(&session, &channel, &request.key, &request.range_end).await;
    }
    Ok(())
}

/// The request that the flags describe. Transactions use it too.
pub(super) fn request(given: &ArgMatches) -> Result<RangeRequest, CommandError> {
    let args = given.args();
    if args.is_empty() {
        return Err(CommandError::bad_args(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    let (keys_only, count_only) = (given.is_on("keys-only"), given.is_on("count-only"));
    let (key, range_end) = keys(&args, given.is_on("prefix"), given.is_on("from-key"))?;
    if keys_only && count_only {
        return Err(CommandError::bad_args(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let order = given.text("order");
    let mut sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(CommandError::bad_feature(format!("bad sort order {order}"))),
    };
    let target = given.text("sort-by");
    let sort_target = match target.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => {
            return Err(CommandError::bad_feature(format!(
                "bad sort target {target}"
            )));
        }
    };
    if (sort_target, sort_order) == (SortTarget::Key, SortOrder::Ascend) {
        // Keys come in this order anyway; a server that is asked to sort reads all of them first.
        sort_order = SortOrder::None;
    }
    let revisions = |min: &str, max: &str, names: (&str, &str)| {
        let (min, max) = (given.number(min).max(0), given.number(max).max(0));
        if max > 0 && min > max {
            let (one, other) = names;
            let why = format!("{one}(={min}) > {other}(={max})");
            Err(CommandError::bad_feature(why))
        } else {
            Ok((min, max))
        }
    };
    let created = ("getMinCreateRev", "getMaxCreateRev");
    let (min_create, max_create) = revisions("min-create-rev", "max-create-rev", created)?;
    let modified = ("getMinModRev", "getMaxModRev");
    let (min_mod, max_mod) = revisions("min-mod-rev", "max-mod-rev", modified)?;
    Ok(RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        limit: given.number("limit"),
        revision: given.number("rev").max(0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable: is_serializable(given.text("consistency"))?,
        keys_only,
        count_only,
        min_mod_revision: min_mod,
        max_mod_revision: max_mod,
        min_create_revision: min_create,
        max_create_revision: max_create,
    })
}

/// Reads the flag `--consistency`.
pub(super) fn is_serializable(consistency: &str) -> Result<bool, CommandError> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(CommandError::bad_feature(format!(
            "unknown consistency flag {other:?}"
        ))),
    }
}

/// Collects the pieces of a streamed answer. The header and the count come with the last one.
async fn streamed(
    session: &Session,
    channel: &Channel,
    request: &RangeRequest,
) -> Result<RangeResponse, CommandError> {
    let collect = async {
        let mut stream = channel.stream(Method::RangeStream, request).await?;
        let mut whole = RangeResponse::default();
        while let Some(RangeStreamResponse { range_response }) = stream.next().await? {
            let piece = range_response.unwrap_or_default();
            whole.kvs.extend(piece.kvs);
            whole.header = piece.header.or(whole.header);
            whole.more |= piece.more;
            whole.count = whole.count.max(piece.count);
        }
        Ok(whole)
    };
    let until = session.deadline().expect("short calls have one");
    match tokio::time::timeout_at(until, collect).await {
        Ok(answer) => answer,
        Err(_) => Err("context deadline exceeded".to_owned().into()),
    }
}
