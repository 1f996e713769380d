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
	name, inName := cutTags(l.Name)
	var labels intake.Labels
	for tag := range strings.SplitSeq(l.Tags, ",") {
		name, value, ok := strings.Cut(tag, ":")
		if !ok {
			value = "true"
		}
		if tag != "" { // else a comma too many
			addLabel(&labels, name, value)
		}
	}
	for _, tag := range inName {
		name, value, _ := strings.Cut(tag, "=")
		addLabel(&labels, name, value)
	}
	return intake.Metric(name, labels)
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

func addLabel(labels *intake.Labels, name, value string) {
	if !strings.HasPrefix(name, internal) {
		labels.Add(name, value)
	}
}
