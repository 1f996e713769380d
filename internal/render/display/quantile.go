package display

import (
	"fmt"
	"strconv"
	"strings"
)

// QuantileName returns "median", or a name such as "p99.9".
func QuantileName(q float64) string {
	if q == 0.5 {
		return "median"
	}
	return "p" + strconv.FormatFloat(100*q, 'g', 12, 64)
}

// ParseQuantileName parses "median", or a quantile from 0 to 1 in any form of ParseQuantile.
func ParseQuantileName(s string) (q float64, ok bool) {
	if s == "median" {
		return 0.5, true
	}
	q, err := ParseQuantile(s)
	return q, err == nil && q >= 0 && q <= 1
}

// ParseQuantile parses 0.99, 99% or p99. The caller must reject plain numbers outside 0 to 1.
func ParseQuantile(s string) (float64, error) {
	percent, ok := strings.CutSuffix(s, "%")
	if !ok && s != "" {
		percent, ok = strings.CutPrefix(strings.ToLower(s), "p")
	}
	number := s
	if ok {
		// shift the exponent instead of dividing, so that 99.9% parses exactly like 0.999
		number = strings.TrimSpace(percent) + "e-2"
	}
	q, err := strconv.ParseFloat(number, 64)
	switch {
	case err != nil:
		return 0, fmt.Errorf("%q is not a quantile such as 0.99, 99%% or p99", s)
	case ok && q > 1:
		return 0, fmt.Errorf("%q is more than 100 %%; p99.9 is the quantile 0.999", s)
	}
	return q, nil
}
