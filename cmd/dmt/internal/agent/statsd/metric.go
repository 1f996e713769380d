package statsd

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// internalTagPrefix marks the tags that DogStatsD clients add only for their agent. They are
// dropped: a tag such as the pod ID would create a new metric for every pod.
const internalTagPrefix = "dd.internal."

// Metric maps the line's name and tags to a metric, or returns an *intake.Rejection.
func (l *Line) Metric() (window.Metric, error) {
	var buffer [16]window.Label
	name, labels := splitTags(buffer[:0], l.Name, l.Tags)
	labels.MapNames()
	return intake.Metric(name, labels)
}

// MetricName returns the mapped name of a line that may be invalid, without its tags. It returns "" if the line has no
// valid name before a colon.
func MetricName(line string) string {
	text, _, ok := strings.Cut(line, ":")
	if !ok || strings.HasPrefix(line, "_e{") || strings.HasPrefix(line, "_sc|") {
		return ""
	}

	name, _ := cutTags(text)
	m, err := intake.Metric(name, nil)
	if err != nil {
		return ""
	}
	return string(m)
}

// Describe formats the Name and Tags of a Line with intake.Describe. Lines that differ only in the
// order or syntax of their tags have the same description.
func Describe(name, tags string) string {
	var buffer [16]window.Label
	return intake.Describe(splitTags(buffer[:0], name, tags))
}

// splitTags separates a StatsD name from its tags, and returns the name. It appends each tag to
// labels, whether the tag was embedded in fullName or sent in the tag section. Tag names are not
// sanitised.
func splitTags(labels intake.Labels, fullName, tags string) (string, intake.Labels) {
	name, inName := cutTags(fullName)
	for tag := range strings.SplitSeq(tags, ",") {
		name, value, ok := strings.Cut(tag, ":")
		if !ok {
			value = "true"
		}
		if tag != "" { // skip the empty tag that a stray comma produces
			labels = appendTag(labels, name, value)
		}
	}
	for _, tag := range inName {
		name, value, _ := strings.Cut(tag, "=")
		labels = appendTag(labels, name, value)
	}
	return name, labels
}

// cutTags extracts tags that are embedded in a name, in the syntax of Influx (name,k=v), Librato
// (name#k=v), Graphite (name;k=v) or SignalFx (name[k=v]). If any part is not of the form k=v, the
// whole text is the name.
func cutTags(text string) (name string, tags []string) {
	at := strings.IndexAny(text, ",#;[")
	if at < 0 {
		return text, nil
	}
	name, list, separator := text[:at], text[at+1:], ","
	switch text[at] {
	case ';':
		separator = ";"
	case '[':
		inside, after, ok := strings.Cut(list, "]")
		if !ok {
			return text, nil
		}
		name, list = name+after, inside
	}
	tags = strings.Split(list, separator)
	for _, tag := range tags {
		if strings.IndexByte(tag, '=') < 1 {
			return text, nil
		}
	}
	return name, tags
}

func appendTag(labels intake.Labels, name, value string) intake.Labels {
	if strings.HasPrefix(name, internalTagPrefix) {
		return labels
	}
	return append(labels, window.Label{Name: name, Value: value})
}
