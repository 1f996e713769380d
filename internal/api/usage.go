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
