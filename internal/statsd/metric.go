package statsd

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// internal begins the tags that clients add for their agent alone: the id of a
// pod, for instance, which would make a new metric of every pod.
const internal = "dd.internal."

// Metric returns the metric that the name and the tags of the line stand for, or an
// *intake.Refusal.
func (l *Line) Metric() (window.Metric, error) {
	var buffer [16]window.Label
	name, labels := splitTags(buffer[:0], l.Name, l.Tags)
	labels.MapNames()
	return intake.Metric(name, labels)
}

// Describe returns the Name and Tags of a Line as intake.Describe does. Lines that differ only
// in the order or the dialect of their tags have the same description.
func Describe(name, tags string) string {
	var buffer [16]window.Label
	return intake.Describe(splitTags(buffer[:0], name, tags))
}

// splitTags returns the bare name, and appends all tags to labels with their names unchanged.
func splitTags(labels intake.Labels, fullName, tags string) (string, intake.Labels) {
	name, inName := cutTags(fullName)
	for tag := range strings.SplitSeq(tags, ",") {
		name, value, ok := strings.Cut(tag, ":")
		if !ok {
			value = "true"
		}
		if tag != "" { // else a comma too many
			labels = appendTag(labels, name, value)
		}
	}
	for _, tag := range inName {
		name, value, _ := strings.Cut(tag, "=")
		labels = appendTag(labels, name, value)
	}
	return name, labels
}

// cutTags takes tags out of a name, as Influx (name,k=v), Librato (name#k=v),
// Graphite (name;k=v) and SignalFx (name[k=v]) have them there. A name in which
// anything is no k=v is only a name.
func cutTags(text string) (name string, tags []string) {
	at := strings.IndexAny(text, ",#;[")
	if at < 0 {
		return text, nil
	}
	name, list, between := text[:at], text[at+1:], ","
	switch text[at] {
	case ';':
		between = ";"
	case '[':
		inside, behind, ok := strings.Cut(list, "]")
		if !ok {
			return text, nil
		}
		name, list = name+behind, inside
	}
	tags = strings.Split(list, between)
	for _, tag := range tags {
		if strings.IndexByte(tag, '=') < 1 {
			return text, nil
		}
	}
	return name, tags
}

func appendTag(labels intake.Labels, name, value string) intake.Labels {
	if strings.HasPrefix(name, internal) {
		return labels
	}
	return append(labels, window.Label{Name: name, Value: value})
}
