//! The delay after wrong passwords.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use tokio::net::TcpSocket;
use tokio_postgres::NoTls;

use super::{ADMITTED, Site, attempt, block_on, wrong_password};

/// The sum of the delays after the first five failures.
const FIVE_DELAYS: Duration = Duration::from_millis(100 + 200 + 400 + 800 + 1600);
/// The delay after the sixth failure.
const SIXTH_DELAY: Duration = Duration::from_millis(3200);

#[test]
fn parallel_wrong_passwords_delay_the_right_one_but_not_other_clients() -> Result<()> {
    let site = Site::start(None, &[])?;
    site.run(&["CREATE USER app PASSWORD 'right'", "CREATE USER other PASSWORD 'right'"])?;
    let (right, wrong) = (site.tcp("app", "right"), site.tcp("app", "wrong"));
    block_on(async {
        let since = Instant::now();
        let refusals = try_join_all((0..6).map(|_| attempt(&wrong))).await?;
        ensure!(refusals.iter().all(|it| *it == wrong_password("app")), "{refusals:?}");
        ensure!(since.elapsed() >= FIVE_DELAYS, "{:?}", since.elapsed());

        let delayed = async {
            assert_eq!(attempt(&right).await?, ADMITTED);
            anyhow::Ok(since.elapsed())
        };
        let others = async {
            assert_eq!(attempt(&site.tcp("other", "right")).await?, ADMITTED);
            assert_eq!(attempt(&site.unix("app", "right")).await?, ADMITTED);
            // Only Linux has further loopback addresses by default.
            if cfg!(target_os = "linux") {
                let socket = TcpSocket::new_v4()?;
                socket.bind(([127, 0, 0, 2], 0).into())?;
                let stream = socket.connect(([127, 0, 0, 1], site.server.target.port).into());
                drop(right.connect_raw(stream.await?, NoTls).await?);
            }
            anyhow::Ok(since.elapsed())
        };
        let (delayed, others) = tokio::try_join!(delayed, others)?;
        ensure!(delayed >= FIVE_DELAYS + SIXTH_DELAY && others < delayed, "{delayed:?} {others:?}");

        // Without the reset, the second login would wait for 5 s.
        let since = Instant::now();
        assert_eq!(attempt(&wrong).await?, wrong_password("app"));
        assert_eq!(attempt(&right).await?, ADMITTED);
        ensure!(since.elapsed() < Duration::from_secs(5), "{:?}", since.elapsed());
        Ok(())
    })
}
