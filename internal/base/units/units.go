// Package units finds the unit of a metric's values.
package units

import (
	"strings"
	"time"
)

// codeBySpelling maps the UCUM unit codes of OpenTelemetry and the name suffixes of Prometheus to one code for each unit.
var codeBySpelling = map[string]string{
	"ns": "ns", "nanoseconds": "ns",
	"us": "us", "microseconds": "us",
	"ms": "ms", "milliseconds": "ms",
	"s": "s", "seconds": "s",
	"By": "By", "bytes": "By",
	"percent": "percent", "celsius": "celsius",
}

// Nanoseconds has the length of each unit of time. It is read-only.
var Nanoseconds = map[string]int64{
	"ns": 1, "us": 1e3, "µs": 1e3, "μs": 1e3, "ms": 1e6, "s": 1e9,
	"m": 60e9, "min": 60e9, "h": 3600e9, "d": 86400e9,
}

// Of returns the code of a metric's unit, or "" for plain numbers. It prefers the unit that the sender stated, and
// returns an unknown one unchanged. Without one, it uses the suffix of the metric name, such as _seconds.
func Of(name, stated string) string {
	if stated == "" {
		name = strings.TrimSuffix(name, "_total") // in Prometheus' names, it follows the unit
		if at := strings.LastIndexByte(name, '_'); at >= 0 {
			return codeBySpelling[name[at+1:]]
		}
		return ""
	}

	if code, ok := codeBySpelling[stated]; ok {
		return code
	}
	if stated == "1" || strings.HasPrefix(stated, "{") { // UCUM writes dimensionless units as "1" or in braces
		return ""
	}
	return stated
}

// Duration returns the duration of the value 1 in a unit, or 0 unless that is a unit of time.
func Duration(code string) time.Duration {
	if code == "m" { // a sender means metres
		return 0
	}
	return time.Duration(Nanoseconds[code])
}
