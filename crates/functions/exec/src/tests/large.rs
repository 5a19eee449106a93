//! Every function and operator, called with large arguments under a small budget and a short
//! timeout, ends soon and allocates little.

#![expect(unsafe_code, reason = "the test counts allocations and reads the thread's CPU time")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    time::Duration,
};

use cortex_kernels::{
    registry::{ResolvedCall, bound_call, functions, resolve_function},
    scalar,
};
use cortex_limits::Monitor;
use cortex_shard_api::{Datum, SqlType, value::text::parse};

use crate::session::EvalContext;

/// Large enough that quadratic time or memory exceeds the limits below.
const N: usize = 30_000;

const TIMEOUT: Duration = Duration::from_millis(10);

/// A linear pass over the arguments may finish first, and this is a debug build.
const CPU_TIME_MAX: Duration = Duration::from_millis(1500);

/// Three times the smallest budget of a computation: a growing buffer is briefly there twice.
const BYTES_MAX: isize = 192 << 20;

thread_local! {
    /// The thread's allocated bytes, and their peak.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(bytes: isize) {
    cortex_limits::count_bytes(bytes);
    let (now, peak) = BYTES.get();
    BYTES.set((now + bytes, peak.max(now + bytes)));
}

// SAFETY: every call is passed on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller's guarantees are those of this call.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: as above.
        unsafe { System.dealloc(block, layout) }
    }
}

fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns large values of a type as text. Types of a fixed size get an ordinary value.
fn texts(ty: SqlType) -> Vec<String> {
    let list =
        |n: usize, item: &dyn Fn(usize) -> String| (0..n).map(item).collect::<Vec<_>>().join(",");
    let few = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    match ty {
        SqlType::Int2 => few(&["32767"]),
        SqlType::Int4 => few(&["250000000", "1", "2147483647", "30000"]),
        SqlType::Int8 => few(&["9223372036854775807", "1", "30000"]),
        SqlType::Numeric => vec!["9".repeat(N), "1.5".into(), format!("0.{}", "7".repeat(16_000))],
        SqlType::Text | SqlType::Varchar | SqlType::Bpchar => vec![
            "a".repeat(N),
            "a".into(),
            format!("%{}b%", "_a".repeat(N / 4)),
            "g".into(),
            "9".repeat(N),
            "%1$s".repeat(N / 4),
            // Each of these numbers prints as 100 kB.
            format!("[{}]", list(N / 10, &|_| "1e100000".to_owned())),
        ],
        SqlType::Bytea => vec!["a".repeat(N), "a".into(), format!("%{}b%", "_a".repeat(N / 4))],
        SqlType::Bit | SqlType::Varbit => vec!["1".repeat(N), format!("{}0", "1".repeat(N / 2))],
        SqlType::Json | SqlType::Jsonb => vec![
            format!("[{}]", list(N / 2, &|n| n.to_string())),
            format!("{{{}}}", list(N / 2, &|n| format!("\"{n}\":1"))),
        ],
        SqlType::Hstore => vec![list(N / 2, &|n| format!("{n}=>1"))],
        SqlType::Array(SqlType::Int4 | SqlType::Text | SqlType::Float8) => vec![
            format!("{{{}}}", list(N / 2, &|n| n.to_string())),
            format!("{{{}}}", list(N / 2, &|n| (N + n).to_string())),
            "{9000000}".into(),
        ],
        _ => few(super::extremes::extremes(ty).get(..1).unwrap_or_default()),
    }
}

/// Returns the calls of all functions and operators. A polymorphic argument is text or its array.
fn calls() -> Vec<ResolvedCall> {
    let type_of = |oid: &u32| match oid {
        2277 | 5078 => Some(SqlType::Array(&SqlType::Text)),
        2276 | 2283 | 2776 | 5077 => Some(SqlType::Text),
        _ => SqlType::from_oid(*oid),
    };
    let functions =
        functions().into_iter().filter(|it| it.kind == 'f' && !it.name.starts_with("pg_sleep"));
    let calls = functions.filter_map(|function| {
        let types = function.args.iter().map(type_of).collect::<Option<Vec<_>>>()?;
        resolve_function(function.name, &types).ok()
    });
    let mut calls: Vec<_> = calls.chain(super::operator_calls().map(|(_, call)| call)).collect();
    calls.sort_by(|a, b| a.signature.cmp(&b.signature));
    calls.dedup_by(|a, b| a.signature == b.signature);
    calls
}

#[test]
fn functions_with_large_arguments_keep_to_timeout_and_budget() {
    let context = EvalContext::default();
    let mut known: Vec<(SqlType, Vec<Datum>)> = Vec::new();
    let (mut failures, mut n_called) = (Vec::new(), 0);
    for call in calls() {
        let Some(bound) = bound_call(&call.signature) else { continue };
        for ty in &call.arg_types {
            if known.iter().all(|(other, _)| other != ty) {
                let values =
                    texts(*ty).into_iter().map(|text| parse(*ty, &text, &context.settings));
                known.push((*ty, values.flatten().collect()));
            }
        }
        let of = |ty: &SqlType| known.iter().find(|it| it.0 == *ty).map(|it| &it.1[..]);
        let values = call.arg_types.iter().map(|ty| of(ty).filter(|it| !it.is_empty()));
        let Some(values) = values.collect::<Option<Vec<_>>>() else { continue };
        n_called += 1;
        // The first value everywhere, and each other value in one position at a time.
        let others =
            values.iter().enumerate().flat_map(|(at, all)| (1..all.len()).map(move |n| (at, n)));
        for (at, n) in [(0, 0)].into_iter().chain(others) {
            let pick = |(position, all): (usize, &&[Datum])| {
                all[if position == at { n } else { 0 }].clone()
            };
            let args: Vec<Datum> = values.iter().enumerate().map(pick).collect();
            let (monitor, since) = (Monitor::new(1), cpu_time());
            monitor.set_timeout(Some(TIMEOUT));
            BYTES.set((0, 0));
            let run = async { drop(scalar::set_rows(&bound, &args, &context)) };
            futures::executor::block_on(monitor.over(run));
            let (took, peak) = (cpu_time() - since, BYTES.get().1);
            if took > CPU_TIME_MAX || peak > BYTES_MAX {
                let name = &call.signature;
                failures.push(format!("{name}, value {n} at {at}: {took:?}, {} MB", peak >> 20));
                break;
            }
        }
    }
    assert!(n_called >= 1000, "only {n_called} functions were called");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
