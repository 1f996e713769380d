package api

// Values of MemberUsage.forecast.
const (
	ForecastFull    = "full"
	ForecastFilling = "filling"
	ForecastLasting = "lasting"
	ForecastUnknown = "unknown"
)

// The default and the maximum of UsageRequest.limit.
const (
	DefaultUsageNames = 20
	MaxUsageNames     = 10_000
)

// IsNearLimit reports whether 80 % of a limit are used, which raises the alarm of a cardinality limit.
func IsNearLimit(used, limit int64) bool { return used >= limit-limit/5 }
