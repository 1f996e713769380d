package stream

import "github.com/distributed-median-tracker/dmt/internal/base/outcome"

const sharedLabelsRemedy = "Give each scraper its own prometheus_replica label, and each target or process its own labels. " +
	"Instead of dropping a label in the sender, use --merge-labels of dmt serve"

const pushgatewayRemedy = "If runs of a job replace each other in a Pushgateway, send them by OTLP or with dmt add"

// These are the reasons for the outcome of a valid point. docs/counts.md explains the main ones.
var (
	ReasonNewValues = outcome.Reason{Kind: outcome.Counted, Code: "new_values"}
	ReasonRestart   = outcome.Reason{Kind: outcome.Counted, Code: "restart",
		Remedy: "the process has restarted, so all its values are new"}
	ReasonConfirmed = outcome.Reason{Kind: outcome.Counted, Code: "confirmed",
		Remedy: "these values were first listed as a baseline, and a later point has shown that they are new"}
	ReasonKeepsRestarting = outcome.Reason{Kind: outcome.Counted, Effect: outcome.Suspect, Code: "keeps_restarting",
		Remedy: "the series restarts again and again, and each restart counts in full. In a crash loop, only the values after " +
			"the last scrape of each process are missing. Otherwise the count may be wrong: give each process its own labels, " +
			"update an SDK that moves its start time, and send short jobs by OTLP instead of a Pushgateway"}
	ReasonReplacedRun = outcome.Reason{Kind: outcome.Counted, Effect: outcome.Suspect, Code: ReasonReplaced.Code,
		Remedy: "the histogram was again replaced by a similar one, which counts in full only if a bucket falls. " +
			"If its process has merely restarted, this point is counted correctly. " + pushgatewayRemedy}
	ReasonUnexplainedJump = outcome.Reason{Kind: outcome.Counted, Effect: outcome.Suspect, Code: "unexplained_jump",
		Remedy: "one point had far more values than those before and after it, and counts as a burst. " +
			"If another process has taken over these labels instead, its old values were counted: give each process its own labels. " +
			pushgatewayRemedy}

	ReasonRepeated = outcome.Reason{Kind: outcome.Duplicate, Code: "no_new_values",
		Remedy: "the series is idle, or the point is a retry, or a later point has brought its values"}
	ReasonSuperseded = outcome.Reason{Kind: outcome.Duplicate, Code: "superseded",
		Remedy: "the values come from another Prometheus replica, or from the native form of the histogram"}

	ReasonJump = outcome.Reason{Kind: outcome.Baseline, Effect: outcome.Loss, Code: "jump",
		Remedy: "the point has far more values than usual, which may be old. They count once the next point explains them, and " +
			"are otherwise left out if they look like old values; start times, as in remote write 2.0, make restarts certain"}
	reasonExpectedJump = outcome.Reason{Kind: outcome.Baseline, Code: ReasonJump.Code,
		Remedy: "a burst counts at the next point, and so does the first rise of a busy series"}
	reasonNewName = outcome.Reason{Kind: outcome.Baseline, Code: Ambiguous.String(),
		Remedy: "the first point of a new metric name may hold old values, so it counts only if the series grows at a similar rate"}
	reasonForgottenSeries = outcome.Reason{Kind: outcome.Baseline, Effect: outcome.Suspect, Code: Forgotten.String(),
		Remedy: baselineRemedies[Forgotten]}
	ReasonUnclearRestart = outcome.Reason{Kind: outcome.Baseline, Effect: outcome.Loss, Code: "unclear_restart",
		Remedy: "the count fell but kept old values, as when one of several summed workers exits, so only later growth counts; " +
			"start times, as in remote write 2.0, make restarts certain. " + pushgatewayRemedy}

	ReasonFall = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Suspect, Code: "count_fell",
		Remedy: "the count fell without a clear restart, as when two scrapers race. " + sharedLabelsRemedy}
	ReasonConflict = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "conflict",
		Remedy: "different histograms arrive under the same labels, and at most one is counted. Before that was noticed, " +
			"old totals may have been counted too. " + sharedLabelsRemedy}
	ReasonRace = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Suspect, Code: "race",
		Remedy: "two points of one time conflict slightly, as when two scrapers race. " + sharedLabelsRemedy}
	ReasonReplaced = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Suspect, Code: "replaced",
		Remedy: "the sum keeps changing while the counts stay equal, so the new values cannot be counted. " + pushgatewayRemedy}
	ReasonLate = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "late",
		Remedy: "the point is older than the baseline or the last restart of its series; send history before the live data"}
	ReasonImplausibleRate = outcome.Reason{Kind: outcome.Ignored, Code: "implausible_rate",
		Remedy: "the count grows by more than 100 million a second, so it is a weight such as nanoseconds, " +
			"and not a number of values; query this histogram in Prometheus"}
)

var baselineRemedies = [Causes]string{
	UnknownAge: "the first point of a series may hold old values, so only later growth counts, as for rate()",
	Forgotten:  "the series may have been counted before its checkpoint was evicted; if this recurs, raise --max-streams",
	Ambiguous: "a new series of a known sender may be an old one that was relabelled or filtered, so only later growth counts. " +
		"If it was a first burst, its values are missing: create label sets when the process starts, or send start times by remote write 2.0",
}

// Reason returns the outcome of a valid point that is not an end marker.
func (r *Result) Reason() outcome.Reason {
	switch {
	case r.reason != nil:
		return *r.reason
	case r.Verdict == Counted:
		return ReasonNewValues
	case r.Verdict == Baseline && r.Baseline == Ambiguous:
		return outcome.Reason{Kind: outcome.Baseline, Effect: outcome.Suspect, Code: Ambiguous.String(), Remedy: baselineRemedies[Ambiguous]}
	case r.Verdict == Baseline:
		return outcome.Reason{Kind: outcome.Baseline, Code: r.Baseline.String(), Remedy: baselineRemedies[r.Baseline]}
	case r.Verdict == Conflict:
		return ReasonConflict
	case r.Verdict == Superseded:
		return ReasonSuperseded
	}
	return ReasonRepeated
}
