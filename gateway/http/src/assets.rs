//! The files that the binary contains: the console and the description of the API.

use hyper::StatusCode;

use super::reply::{self, Reply};

macro_rules! console {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/console/", $name), include_str!(concat!("console/", $name)))),*]
    };
}

const CONSOLE: &[(&str, &str)] = console![
    "activity.js",
    "api.js",
    "chart.js",
    "cluster.js",
    "csv.js",
    "demo.js",
    "dom.js",
    "editor.js",
    "effects.js",
    "format.js",
    "grid.js",
    "history.js",
    "icon.svg",
    "index.html",
    "login.js",
    "main.js",
    "metrics.js",
    "overview.js",
    "plan.js",
    "poll.js",
    "query.js",
    "schema.js",
    "statements.js",
    "storage.js",
    "style.css",
    "syntax.js",
    "tables.js",
    "vectors.js",
    "widgets.js",
];

/// Returns the file at a path.
pub(crate) fn find(path: &str) -> Option<Reply> {
    let path = match path {
        "/v1/openapi.json" => {
            return Some(reply::whole(StatusCode::OK, reply::JSON, include_str!("openapi.json")));
        }
        "/" | "/console" | "/console/" => "/console/index.html",
        path => path,
    };
    let (_, text) = CONSOLE.iter().find(|it| it.0 == path)?;
    let media_type = match path.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(reply::whole(StatusCode::OK, media_type, *text))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_file_of_the_console_is_served() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/console");
        for entry in std::fs::read_dir(directory).expect("the directory") {
            let path = format!("/console/{}", entry.expect("an entry").file_name().display());
            assert!(super::find(&path).is_some(), "{path} is not in CONSOLE");
        }
    }
}
