package otlp

import (
	"encoding/binary"
	"fmt"
	"slices"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	serviceName = "service.name"
	instanceID  = "service.instance.id"
)

// builtinLabels are the resource labels that need no setting.
var builtinLabels = []string{"job", "service_name", "unit"}

// MaxResourceLabels bounds Options.ResourceLabels.
const MaxResourceLabels = window.MaxResourceLabels - 3

// CheckResourceLabels returns an error if attributes cannot be Options.ResourceLabels.
func CheckResourceLabels(attributes []string) error {
	if len(attributes) > MaxResourceLabels {
		return fmt.Errorf("%d attributes, at most %d are kept", len(attributes), MaxResourceLabels)
	}
	taken := slices.Clone(builtinLabels)
	for _, a := range attributes {
		name, ok := intake.LabelName(a)
		switch {
		case !ok || len(name) > window.MaxLabelValueBytes:
			return fmt.Errorf("%.80q cannot name a label", a)
		case slices.Contains(taken, name):
			return fmt.Errorf("%q would be the label %s, which is already kept", a, name)
		}
		taken = append(taken, name)
	}
	return nil
}

// origin holds everything that the points of one resource share.
type origin struct {
	node        string
	nodeRefused *intake.Refusal // why its points are refused, nil if they are not
	nodeWarning *intake.Refusal // what to say of each of its points, or nil
	coarseClock bool            // see stream.Point.Instant
	labels      []window.Label  // resource labels, without the unit

	sender            *stream.Sender
	service, instance string
	process           key // begins the stream keys of cluster format 1

	processHash, senderHash uint64 // begin the keys of cluster format 1, and those of later ones
	groupHash               intake.Hasher
}

func newOrigin(from attributes, o Options) origin {
	r := origin{service: textOf(from, serviceName), instance: textOf(from, instanceID)}
	r.node, r.nodeWarning, r.nodeRefused = nodeOf(from, o.NodeAttribute)
	r.sender = senderOf(from, r.node, o.NodeAttribute)

	// The JavaScript SDK has a clock of milliseconds. A Collector that scrapes such a
	// program copies its language, and adds the scheme of the target.
	scraped := textOf(from, "url.scheme")+textOf(from, "http.scheme") != ""
	language := textOf(from, "telemetry.sdk.language")
	r.coarseClock = (language == "nodejs" || language == "webjs") && !scraped

	// The Go SDK has no attribute for its node by default, and turns a warning into an error
	// of every export.
	if language == "go" {
		r.nodeWarning = nil
	}

	job := r.service
	if namespace := textOf(from, "service.namespace"); namespace != "" && job != "" {
		job = namespace + "/" + job
	}
	r.labels = appendResourceLabel(appendResourceLabel(nil, "job", job), "service_name", r.service)
	for _, name := range o.ResourceLabels {
		r.labels = appendResourceLabel(r.labels, name, textOf(from, name))
	}

	r.process.text(keyVersion)
	r.process.text(r.node)
	for _, name := range processAttributes {
		r.process.text(textOf(from, name))
	}
	r.processHash, r.senderHash = intake.Hash(r.process), intake.Hash(binary.BigEndian.AppendUint64(nil, r.sender.ID))
	return r
}

// isInstant returns stream.Point.Instant for a point of count values.
func (r *origin) isInstant(count uint64) bool { return r.coarseClock && count <= maxInstantValues }

// appendResourceLabel adds a label unless its value is empty. A value that no label can
// hold is repaired, because a view cannot drop it as it drops the attribute of a point.
func appendResourceLabel(labels []window.Label, name, value string) []window.Label {
	if value == "" {
		return labels
	}
	name, _ = intake.LabelName(name) // see CheckResourceLabels
	return append(slices.Clip(labels), window.Label{Name: window.ResourcePrefix + name, Value: intake.RepairLabelValue(value)})
}

// senderOf identifies the process of a resource. Without an instance ID all attributes
// count. With one, the node and the attributes that tell forked workers apart suffice, so
// that the others may change.
func senderOf(from attributes, node, nodeAttribute string) *stream.Sender {
	hasID := textOf(from, instanceID) != ""
	s := new(stream.Sender)
	var identity []uint64
	for _, a := range from {
		name := a.GetKey()
		identifies := !hasID || slices.Contains(processAttributes, name)
		// An attribute that names the node now may be overruled by one that is added later.
		if !identifies && name != nodeAttribute && !slices.Contains(nodeAttributes, name) {
			continue
		}
		hash := hashAttribute(a)
		if s.Attributes = append(s.Attributes, uint32(hash)); identifies {
			identity = append(identity, hash)
		}
	}
	slices.Sort(s.Attributes)
	if s.Attributes = slices.Compact(s.Attributes); len(s.Attributes) > stream.MaxSenderAttributes {
		s.Attributes = nil
	}
	slices.Sort(identity)
	b := key("otlp sender")
	b.text(node)
	for _, hash := range identity {
		b = binary.BigEndian.AppendUint64(b, hash)
	}
	s.ID = intake.Hash(b)
	return s
}

func hashAttribute(a *common.KeyValue) uint64 {
	var b key
	b.text(a.GetKey())
	if _, text, ok := scalar(a.GetValue()); ok {
		return intake.Hash(append(append(b, 0), text...))
	}
	// It fails only for text that is not UTF-8, which the decoder has rejected.
	b, _ = proto.MarshalOptions{Deterministic: true}.MarshalAppend(append(b, 1), a.GetValue())
	return intake.Hash(b)
}

// identify returns the identity of the stream of a point with the given attributes.
func (d *decoder) identify(in *instrument, from attributes, p stream.Point) stream.Identity {
	r, instrument := &d.current, in.key[len(d.current.process):]
	if !in.hashed {
		d.legacyPrefix.set(in.key)
		d.namePrefix.set(instrument)
		in.hashed = true
	}
	d.attributes = d.attributes[:0]
	d.attributes.attributes(from)
	id := stream.Identity{Legacy: intake.StreamKeyOfSum(r.processHash, d.legacyPrefix.sum(d.attributes)), Sender: r.sender}
	name := d.namePrefix.sum(d.attributes)
	var buffer [256]byte
	text := append(binary.BigEndian.AppendUint64(buffer[:0], r.sender.ID), name[:]...)
	if p.Cumulative {
		id.Key = intake.StreamKey(r.senderHash, binary.BigEndian.AppendUint64(text, uint64(p.Start)))
		text = append(binary.BigEndian.AppendUint64(text[:0], uint64(p.Start)), instrument...)
		id.Group = intake.Group(r.groupHash.Hash(text))
	} else {
		id.Key = intake.StreamKey(r.senderHash, text)
	}
	if p.Start == 0 {
		return id
	}
	family := appendText(binary.BigEndian.AppendUint64(append(text[:0], name[:]...), uint64(p.Start)), r.service)
	if id.Family = intake.Hash(family); r.instance != "" {
		id.Family, id.BareFamily = intake.Hash(appendText(family, r.instance)), id.Family
	}
	return id
}
