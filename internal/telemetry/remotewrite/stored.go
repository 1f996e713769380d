package remotewrite

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// The functions in this file apply the decoder's rules to the series that "dmt import" reads from a database.

// SeriesNamesOf returns the names of all series that say something about a histogram, in either form.
func SeriesNamesOf(histogram string) []string {
	names := []string{histogram, histogram + "_bucket", histogram + "_sum", histogram + "_count"}
	for _, mark := range &gaugeMarks {
		if strings.HasSuffix(histogram, mark.histogramSuffix) {
			names = append(names, histogram+mark.seriesSuffix)
		}
	}
	return names
}

// ClassicPartOf returns a sample with the Part and Edge of a series, or false if the series is not part of
// the named classic histogram.
func ClassicPartOf(histogram, series, le string) (assembly.Sample, bool) {
	name, s, ok := parseClassicSeriesName(series, le, 0)
	return s, ok && name == histogram
}

// ReasonForOtherBucket returns why a series is ignored that is named like a bucket, but has no edge.
func ReasonForOtherBucket(hasVMRange bool) *outcome.Reason {
	if hasVMRange {
		return &reasonVMRange
	}
	return &reasonBadEdge
}

// Identifier derives the identities of histograms. It is not safe for concurrent use.
type Identifier struct {
	Options Options // the result of WithDefaults

	series seriesIdentifier
	labels []label
}

// Identified describes the histogram with some labels.
type Identified struct {
	assembly.Series
	Rejection      *intake.Rejection
	IgnoredClassic *outcome.Reason // why its classic form is ignored, or nil
}

// Identify describes a histogram, given its labels with its name, and without le.
func (x *Identifier) Identify(labels []window.Label) (id Identified) {
	x.labels = x.labels[:0]
	for _, l := range labels {
		x.labels = append(x.labels, label{l.Name, l.Value})
	}
	id.Series, id.Rejection = x.series.identify(x.labels, &x.Options)

	switch {
	case x.Options.IgnoreClassic:
		id.IgnoredClassic = &reasonClassicDisabled
	case isRuleName(metricNameOf(x.labels)) && labelValueOf(x.labels, x.Options.NodeLabel) == "":
		id.IgnoredClassic = &assembly.ReasonComputed
	}
	return id
}
