//! Shows summaries side by side: as rows of text, and as one HTML page with its plots inline.
//!
//! Names from the user are escaped, and never enter a plot.

use std::collections::BTreeSet;

use plotters::prelude::{ChartBuilder, Color as _, IntoDrawingArea as _, LineSeries, RGBColor, SVGBackend};

use crate::summary::{Costs, Curves, Summary};

/// Distinguishable with the common kinds of colour blindness.
const COLOURS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(0, 0, 0),
    RGBColor(140, 140, 140),
];
const STYLE: &str = "body{font:15px system-ui,sans-serif;max-width:960px;margin:2em auto;padding:0 1em;color:#222}\
    table{border-collapse:collapse;display:block;overflow-x:auto}\
    td,th{padding:.25em .8em;border-bottom:1px solid #ddd;text-align:right}\
    td:first-child,th:first-child{text-align:left}svg{max-width:100%;height:auto}";
const TIME_UNITS: [(f64, &str); 4] = [(86_400.0, "d"), (3_600.0, "h"), (60.0, "min"), (1.0, "s")];

/// The largest unit of which `seconds` has at least five.
fn unit_of(seconds: f64) -> (f64, &'static str) {
    TIME_UNITS.into_iter().find(|(size, _)| seconds >= 5.0 * size).unwrap_or((1.0, "s"))
}

fn time(seconds: f64) -> String {
    let (size, unit) = unit_of(seconds);
    format!("{:.1} {unit}", seconds / size)
}

fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

fn row(summaries: &[Summary], name: &str, cell: impl Fn(&Summary) -> String) -> Vec<String> {
    std::iter::once(name.to_owned()).chain(summaries.iter().map(cell)).collect()
}

/// A header and a row for each figure, with a column for each summary.
pub fn figure_rows(summaries: &[Summary]) -> Vec<Vec<String>> {
    let mut rows = vec![
        row(summaries, "configuration", |run| run.configuration.clone()),
        row(summaries, "jobs finished", |run| run.jobs.to_string()),
        row(summaries, "jobs unfinished", |run| run.jobs_unfinished.to_string()),
        row(summaries, "jobs rejected", |run| run.jobs_rejected.to_string()),
        row(summaries, "mean wait", |run| time(run.wait_mean_s)),
        row(summaries, "median wait", |run| time(run.wait_p50_s)),
        row(summaries, "95th percentile wait", |run| time(run.wait_p95_s)),
        row(summaries, "longest wait", |run| time(run.wait_max_s)),
        row(summaries, "mean bounded slowdown", |run| format!("{:.2}", run.bounded_slowdown_mean)),
        row(summaries, "makespan", |run| time(run.makespan_s)),
    ];
    let resources: BTreeSet<_> =
        summaries.iter().flat_map(|run| run.utilization_by_resource.keys()).collect();
    rows.extend(resources.into_iter().map(|name| {
        let share =
            |run: &Summary| run.utilization_by_resource.get(name).copied().map(percent).unwrap_or_default();
        row(summaries, &format!("utilization of {name}"), share)
    }));
    rows.extend([
        row(summaries, "fairness", |run| format!("{:.3}", run.fairness)),
        row(summaries, "preemptions", |run| run.preemptions.to_string()),
        row(summaries, "preemptions observed", |run| run.preemptions_observed.to_string()),
        row(summaries, "interruptions", |run| run.interruptions.to_string()),
    ]);
    if summaries.iter().any(|run| run.costs.is_some()) {
        let cost_row = |name: &str, cell: fn(&Costs) -> String| {
            row(summaries, name, |run| run.costs.as_ref().map(cell).unwrap_or_default())
        };
        rows.extend([
            cost_row("workers started", |costs| costs.workers_started.to_string()),
            cost_row("worker hours", |costs| format!("{:.1}", costs.worker_hours)),
            cost_row("wait hours", |costs| format!("{:.1}", costs.wait_hours)),
            cost_row("machine cost", |costs| format!("{:.2}", costs.machines)),
            cost_row("waiting cost", |costs| format!("{:.2}", costs.waiting)),
            cost_row("total cost", |costs| format!("{:.2}", costs.total)),
        ]);
    }
    rows
}

fn tenant_rows(summaries: &[Summary]) -> Vec<Vec<String>> {
    let names: BTreeSet<_> = summaries.iter().flat_map(|run| run.tenants.keys()).collect();
    let tenant = |name: &String| {
        row(summaries, name, |run| {
            let Some(own) = run.tenants.get(name) else { return "-".to_owned() };
            format!("{} / {} / {}", own.jobs, time(own.wait_mean_s), percent(own.served))
        })
    };
    let header = row(summaries, "tenant", |run| run.configuration.clone());
    std::iter::once(header).chain(names.into_iter().map(tenant)).collect()
}

/// A page that needs no other file.
pub fn html(title: &str, summaries: &[Summary]) -> String {
    let title = escaped(title);
    let mut page = format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>Simulation of {title}</title>\
         <style>{STYLE}</style></head><body>\n<h1>Simulation of {title}</h1>\n"
    );
    page += &table(&figure_rows(summaries));
    let mut legend = String::new();
    for (run, RGBColor(red, green, blue)) in summaries.iter().zip(COLOURS.iter().cycle()) {
        let name = escaped(&run.configuration);
        legend += &format!("<span style=\"color:rgb({red},{green},{blue})\">&#9632;</span> {name} ");
        page.extend(run.notes.iter().map(|note| format!("<p>Note on {name}: {}</p>\n", escaped(note))));
    }
    let mut section = |heading: &str, axes, points: fn(&Curves) -> &[(f64, f64)]| {
        let lines: Vec<_> = summaries.iter().map(|run| points(&run.curves)).collect();
        let plot = plot(axes, &lines).expect("drawing into a string does no I/O");
        page += &format!("<h2>{heading}</h2>\n<p>{legend}</p>\n{plot}\n");
    };
    section("Utilization of the busiest resource", ("time", "% allocated"), |curves| &curves.used);
    section("Waiting jobs", ("time", "jobs"), |curves| &curves.waiting);
    section("Distribution of waits", ("wait", "% of jobs"), |curves| &curves.waits);
    page +=
        "<h2>Tenants</h2>\n<p>Finished jobs / mean wait / share of the wanted slot time that was held.</p>\n";
    page + &table(&tenant_rows(summaries)) + "</body></html>\n"
}

fn table(rows: &[Vec<String>]) -> String {
    let mut table = "<table>\n".to_owned();
    for (index, cells) in rows.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        table += "<tr>";
        table.extend(cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escaped(cell))));
        table += "</tr>\n";
    }
    table + "</table>\n"
}

/// Lines over an axis of seconds, as SVG.
fn plot(
    (x_name, y_name): (&str, &str),
    lines: &[&[(f64, f64)]],
) -> Result<String, Box<dyn std::error::Error>> {
    let points = lines.iter().copied().flatten();
    let (x_max, y_max) = points.fold((1.0, 1.0), |(right, top), (x, y)| (x.max(right), y.max(top)));
    let (size, unit) = unit_of(x_max);
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, (920, 300)).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(64)
            .build_cartesian_2d(0.0..x_max / size, 0.0..y_max * 1.02)?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .label_style(("sans-serif", 15))
            .x_desc(format!("{x_name} ({unit})"))
            .y_desc(y_name)
            .draw()?;
        for (line, colour) in lines.iter().zip(COLOURS.iter().cycle()) {
            chart.draw_series(LineSeries::new(
                line.iter().map(|(x, y)| (x / size, *y)),
                colour.stroke_width(1),
            ))?;
        }
        area.present()?;
    }
    Ok(svg)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
