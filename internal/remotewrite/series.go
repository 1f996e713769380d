package remotewrite

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

type label struct{ name, value string }

const nameLabel = "__name__"

func nameOf(labels []label) string { return valueOf(labels, nameLabel) }

func valueOf(labels []label, name string) string {
	for _, l := range labels {
		if l.name == name {
			return l.value
		}
	}
	return ""
}

// labelBytes returns the length of all names and values. The symbols of remote write 2.0 let
// it exceed the size of the request, so it is charged before the labels are hashed.
func labelBytes(labels []label) (n int64) {
	for _, l := range labels {
		n += int64(len(l.name) + len(l.value))
	}
	return n
}

// keyVersion begins every key, and tells them from those of other protocols. Another one
// makes all series new ones.
const keyVersion = "prometheus 1"

// targetLabels identify a scrape target, together with the node. Remote write does not say
// which labels are the target's, and addresses repeat across clusters. A label that is
// missing here can make the first scrape of a target look like new series of another one.
var targetLabels = []string{"job", DefaultNodeLabel, "cluster", "datacenter", "env", "environment", "namespace", "pod", "prometheus", "region"}

// seriesOf reads the labels of a series. The one that names the node is no label of the
// metric. Nor is instance, where another one names the node: each instance would be a metric
// of its own.
func seriesOf(labels []label, o Options) (s assembly.Series, why *intake.Refusal) {
	labels = slices.Clone(labels)
	slices.SortStableFunc(labels, func(a, b label) int { return cmp.Compare(a.name, b.name) })
	var buffers [4][256]byte // enough for most series, and on the stack
	key, target := appendText(buffers[0][:0], keyVersion), appendText(buffers[1][:0], keyVersion)
	process, replica := buffers[2][:0], buffers[3][:0]
	name, of := "", make(intake.Labels, len(labels))
	for _, l := range labels {
		if l.value == "" {
			continue // the same as no label
		}
		if slices.Contains(o.ReplicaLabels, l.name) {
			replica = appendText(appendText(replica, l.name), l.value)
			continue
		}
		key = appendText(appendText(key, l.name), l.value)
		if l.name == DefaultNodeLabel || l.name == "job" {
			process = appendText(process, l.value)
		}
		if l.name == o.NodeLabel || slices.Contains(targetLabels, l.name) {
			target = appendText(appendText(target, l.name), l.value)
		}
		switch l.name {
		case o.NodeLabel:
			s.Node = l.value
		case nameLabel:
			name = l.value
		case DefaultNodeLabel:
		default:
			of.Add(l.name, l.value)
		}
	}
	k := intake.StreamKey(process, key)
	s.Stream = stream.Identity{Key: k, Legacy: k, Sender: &stream.Sender{ID: intake.Hash(target)}, Group: intake.GroupHash([]byte(name))}
	s.Replica = intake.Hash(replica)
	if s.Node == "" {
		return s, noNode(o.NodeLabel)
	}
	if err := window.CheckNode(s.Node); err != nil {
		return s, intake.NewRefusal("bad_node", "the label "+o.NodeLabel+" cannot name a node: "+err.Error())
	}
	if len(of) > window.MaxLabels {
		return s, errManyLabels
	}
	var err error
	if s.Metric, err = intake.Metric(name, of); err != nil {
		if errors.Is(err, intake.ErrTag) {
			return s, errLabel
		}
		return s, errName
	}
	return s, nil
}

// appendText appends a text behind its length, so that no two lists have the same bytes.
func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}
