// Package compare benchmarks packages sketch and client against other libraries in the same run:
// DDSketch, t-digest, KLL, and the histograms of OpenTelemetry and Prometheus. It is a separate
// module, so that users of dmt do not inherit these dependencies.
//
//	cd window/sketch/compare && go test -bench .
package compare
