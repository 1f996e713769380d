package otlp

import "github.com/distributed-median-tracker/dmt/internal/telemetry/intake"

const (
	temporalitySetting = "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=delta"
	byViewOrMerge      = "with a view in the SDK, or by --merge-labels of dmt serve"
	instanceSetting    = "OTEL_RESOURCE_ATTRIBUTES=service.instance.id=..."
)

// Reasons for rejecting a point. Where the sender can fix the problem, the message explains how.
var (
	errSummary         = intake.NewRejection("summary", "a summary holds precomputed quantiles, which cannot be merged; send a histogram")
	errRunningTotal    = intake.NewRejection("running_total", "the running total of a counter has no meaningful quantiles; set "+temporalitySetting)
	errTemporality     = intake.NewRejection("no_temporality", "the metric is neither delta nor cumulative")
	errTime            = intake.NewRejection("bad_time", "the time of the point is out of range")
	errCountMismatch   = intake.NewRejection("bad_count", "the count of the point is far from the sum of its buckets")
	errIndex           = intake.NewRejection("bad_bucket", "the index of a bucket is out of range")
	errBounds          = intake.NewRejection("bad_bucket", "the bucket boundaries are not ascending numbers; correct them in the view or the advice of the instrument")
	errBucketCounts    = intake.NewRejection("bad_bucket", "the point does not have one more bucket count than boundaries")
	errManyBuckets     = intake.NewRejection("too_many_buckets", "the histogram has more than 65,536 buckets; set a smaller maximum size, or fewer boundaries")
	errZeroThreshold   = intake.NewRejection("zero_threshold", "the zero threshold is infinite or not a number")
	errNotFinite       = intake.NewRejection("not_finite", "the value is infinite or not a number")
	errNoValue         = intake.NewRejection("no_value", "the point has no value")
	errName            = intake.NewRejection("bad_name", "the metric name is empty or too long, or has characters that cannot be shown")
	errLabel           = intake.NewRejection("bad_label", "the name of an attribute is empty or unprintable, or the attributes exceed 4,096 bytes; leave some out "+byViewOrMerge)
	errManyLabels      = intake.NewRejection("too_many_labels", "there are more than 64 attributes; leave some out "+byViewOrMerge)
	errNestedAttribute = intake.NewRejection("nested_attribute", "an attribute holds bytes or a list of attributes, which cannot be a label; leave it out with a view")
	errSharedStream    = intake.NewRejection(intake.ReasonSharedStream, "the point conflicts with earlier points: several processes send under one identity; give each its own "+instanceSetting+
		"; forked workers inherit it, so start the SDK in each worker, with its own service.instance.id; if a relay deletes attributes, use --merge-labels instead")

	warnNodeFromService = intake.NewRejection("node_by_service", "the node is named after the service, so all its processes are one node; set "+instanceSetting)
	warnNoData          = intake.NewRejection("no_data", "the metric has none of the fields histogram, exponentialHistogram, gauge, sum and summary")
	warnBaseline        = intake.NewRejection("baseline", "the first point of the stream may hold old values; only those from now on are counted")
)
