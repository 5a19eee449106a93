//! Prints the runs of a workload, their medians and the ratios between the servers.

use crate::{
    bench::POSTGRES_AND_US,
    measure::median,
    results::{self, Better},
};

/// Result of one run on one server.
#[derive(Clone, Copy)]
pub struct Sample {
    pub n_operations: u64,
    pub wall_seconds: f64,
    /// CPU time until the last reply.
    pub foreground_cpu_seconds: f64,
    /// CPU time until the server was idle again.
    pub cpu_seconds: f64,
}

impl Sample {
    fn micros_each(&self, seconds: f64) -> f64 {
        seconds * 1e6 / self.n_operations as f64
    }

    pub fn cpu_us(&self) -> f64 {
        self.micros_each(self.cpu_seconds)
    }

    fn foreground_cpu_us(&self) -> f64 {
        self.micros_each(self.foreground_cpu_seconds)
    }

    fn wall_us(&self) -> f64 {
        self.micros_each(self.wall_seconds)
    }
}

/// The runs of one workload.
pub struct Report {
    title: String,
    /// Name of an operation, such as "row".
    unit: &'static str,
    /// PostgreSQL's, then CortexDB's.
    samples: [Vec<Sample>; 2],
}

impl Report {
    pub fn new(title: String, unit: &'static str) -> Report {
        Report { title, unit, samples: Default::default() }
    }

    /// Prints and stores a run of the server with this index in `Servers::sides`.
    pub fn add(&mut self, side: usize, sample: Sample) {
        let Sample { n_operations, wall_seconds, foreground_cpu_seconds, cpu_seconds } = sample;
        println!(
            "  {}, {}: {n_operations} {}s in {wall_seconds:.2} s, {foreground_cpu_seconds:.2} s \
             of CPU and {:.2} s in the background",
            self.title,
            POSTGRES_AND_US[side],
            self.unit,
            cpu_seconds - foreground_cpu_seconds
        );
        self.samples[side].push(sample);
    }

    fn medians(&self, figure: fn(&Sample) -> f64) -> [f64; 2] {
        self.samples.each_ref().map(|runs| median(&mut runs.iter().map(figure).collect::<Vec<_>>()))
    }

    /// Records the CPU times and returns one line. A ratio above 1 means that CortexDB is faster.
    pub fn summary(&self) -> String {
        let [their_cpu, our_cpu] = self.medians(Sample::cpu_us);
        let [their_foreground, our_foreground] = self.medians(Sample::foreground_cpu_us);
        let [their_wall, our_wall] = self.medians(Sample::wall_us);
        let what = format!("{} (µs of CPU per {})", self.title, self.unit);
        results::compare(&what, POSTGRES_AND_US, [their_cpu, our_cpu], Better::Lower);
        format!(
            "{}: CPU ratio {:.2} (PostgreSQL {their_cpu:.2} us, CortexDB {our_cpu:.2} us per {}), \
             without background work {:.2}, throughput ratio {:.2} ({:.0}/s, {:.0}/s)",
            self.title,
            their_cpu / our_cpu,
            self.unit,
            their_foreground / our_foreground,
            their_wall / our_wall,
            1e6 / their_wall,
            1e6 / our_wall
        )
    }
}
