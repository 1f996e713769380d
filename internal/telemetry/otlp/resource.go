package otlp

import (
	"encoding/binary"
	"fmt"
	"slices"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	serviceName = "service.name"
	instanceID  = "service.instance.id"
)

// builtinLabels are the resource labels that are always stored, without configuration.
var builtinLabels = []string{"job", "service_name", "unit"}

// MaxResourceLabels is the most resource attributes that an operator may keep as labels. It leaves
// room for the three built-in labels job, service_name and unit.
const MaxResourceLabels = window.MaxResourceLabels - 3

// CheckResourceLabels validates a list of attribute names for use as Options.ResourceLabels.
func CheckResourceLabels(attributes []string) error {
	if len(attributes) > MaxResourceLabels {
		return fmt.Errorf("%d resource attributes given, but at most %d can be kept as labels", len(attributes), MaxResourceLabels)
	}
	taken := slices.Clone(builtinLabels)
	for _, a := range attributes {
		name, ok := intake.LabelName(a)
		switch {
		case !ok || len(name) > window.MaxLabelValueBytes:
			return fmt.Errorf("attribute %.80q is not a valid label name", a)
		case slices.Contains(taken, name):
			return fmt.Errorf("attribute %q maps to the label %s, which is already kept as a resource label", a, name)
		}
		taken = append(taken, name)
	}
	return nil
}

// resourceInfo holds the data shared by all points of one OTLP resource.
type resourceInfo struct {
	node                string
	nodeRejection       *intake.Rejection // reason to reject all points of the resource, or nil
	nodeWarning         *intake.Rejection // warning to report for each point of the resource, or nil
	hasMillisecondClock bool              // the SDK's clock has only millisecond resolution; see stream.Point.CoarseClock
	isMicrometer        bool              // the SDK is Micrometer's own OTLP registry
	labels              []window.Label    // resource labels, without the unit

	sender                  *stream.Sender
	hostAttribute           uint32 // see stream.Identity.HostAttribute
	serviceName, instanceID string
	// processIdentity is the serialised identity of the sending process: its node name and the
	// attributes in processAttributes. It is the prefix of the identity behind each stream's
	// LegacyKey.
	processIdentity identityBytes

	// All stream keys of a resource begin with the first bytes of one hash. That is processHash
	// for a LegacyKey, and senderHash for a Key.
	processHash, senderHash uint64
	nameAndStartTimeHasher  intake.Hasher
}

func newResourceInfo(from attributeList, o Options) resourceInfo {
	r := resourceInfo{serviceName: attributeText(from, serviceName), instanceID: attributeText(from, instanceID)}
	r.node, r.nodeWarning, r.nodeRejection = nodeNameOf(from, o.NodeAttribute)
	r.sender, r.hostAttribute = senderOf(from, r.node, o.NodeAttribute)

	// The JavaScript SDK has a clock with only millisecond resolution. That does not matter if a
	// Collector has scraped the program, because the Collector then sets the timestamps. A scraped
	// resource is recognised by its URL scheme attribute.
	scraped := attributeText(from, "url.scheme")+attributeText(from, "http.scheme") != ""
	language := attributeText(from, "telemetry.sdk.language")
	r.hasMillisecondClock = (language == "nodejs" || language == "webjs") && !scraped

	r.isMicrometer = attributeText(from, "telemetry.sdk.name") == micrometerSDK

	// Do not send a warning to the Go SDK. By default it sets no attribute that identifies the
	// node, and it would turn the warning into an error on every export.
	if language == "go" {
		r.nodeWarning = nil
	}

	job := r.serviceName
	if namespace := attributeText(from, "service.namespace"); namespace != "" && job != "" {
		job = namespace + "/" + job
	}
	r.labels = appendResourceLabel(appendResourceLabel(nil, "job", job), "service_name", r.serviceName)
	for _, name := range o.ResourceLabels {
		r.labels = appendResourceLabel(r.labels, name, attributeText(from, name))
	}

	r.processIdentity.appendString(keyVersion)
	r.processIdentity.appendString(r.node)
	for _, name := range processAttributes {
		r.processIdentity.appendString(attributeText(from, name))
	}
	r.processHash, r.senderHash = intake.Hash(r.processIdentity), intake.Hash(binary.BigEndian.AppendUint64(nil, r.sender.ID))
	return r
}

// allowsZeroDuration reports whether a point may hold new values although its start time equals its
// timestamp. That requires a sender with a millisecond clock, and a small number of values (count).
func (r *resourceInfo) allowsZeroDuration(count uint64) bool {
	return r.hasMillisecondClock && count <= maxZeroDurationValues
}

// appendResourceLabel appends a label unless its value is empty. It repairs an invalid value.
func appendResourceLabel(labels []window.Label, name, value string) []window.Label {
	if value == "" {
		return labels
	}
	name, _ = intake.LabelName(name) // CheckResourceLabels has validated the name
	return append(slices.Clip(labels), window.Label{Name: window.ResourcePrefix + name, Value: intake.RepairLabelValue(value)})
}

// senderOf returns the identity of the process that an OTLP resource describes. Without an instance
// ID, all attributes of the resource are hashed. With an instance ID, only the node name and
// processAttributes are hashed, so the other attributes may change. The second result is then the
// hash of the host name.
func senderOf(from attributeList, node, nodeAttribute string) (s *stream.Sender, host uint32) {
	hasID := attributeText(from, instanceID) != ""
	s = new(stream.Sender)
	var identity []uint64
	for _, a := range from {
		name := a.GetKey()
		identifies := !hasID || slices.Contains(processAttributes, name)
		// Record only the attributes that identify the sender or can supply its node name. The node
		// name may change when a sender gains an attribute. Package stream then recognises the
		// sender by the recorded attributes.
		if !identifies && name != nodeAttribute && !slices.Contains(nodeAttributes, name) {
			continue
		}
		hash := hashAttribute(a)
		if hasID && name == "host.name" {
			host = uint32(hash)
		}
		s.Attributes = append(s.Attributes, uint32(hash))
		if identifies {
			identity = append(identity, hash)
		}
	}
	slices.Sort(s.Attributes)
	if s.Attributes = slices.Compact(s.Attributes); len(s.Attributes) > stream.MaxSenderAttributes {
		s.Attributes = nil
	}
	slices.Sort(identity)
	b := identityBytes("otlp sender")
	b.appendString(node)
	for _, hash := range identity {
		b = binary.BigEndian.AppendUint64(b, hash)
	}
	s.ID = intake.Hash(b)
	return s, host
}

func hashAttribute(a *common.KeyValue) uint64 {
	var b identityBytes
	b.appendString(a.GetKey())
	if _, text, ok := formatScalar(a.GetValue()); ok {
		return intake.Hash(append(append(b, 0), text...))
	}
	// Marshalling fails only for invalid UTF-8, which the decoder has already repaired.
	b, _ = proto.MarshalOptions{Deterministic: true}.MarshalAppend(append(b, 1), a.GetValue())
	return intake.Hash(b)
}

// streamIdentity returns the identity of the stream that a point with the given attributes belongs
// to.
func (d *decoder) streamIdentity(in *instrument, from attributeList, p stream.Point) stream.Identity {
	r, instrument := &d.currentResource, in.identity[len(d.currentResource.processIdentity):]
	if !in.isIdentityHashed {
		d.format1KeyHasher.setPrefix(in.identity)
		d.instrumentHasher.setPrefix(instrument)
		in.isIdentityHashed = true
	}
	d.attributeBuffer = d.attributeBuffer[:0]
	d.attributeBuffer.appendAttributes(from)
	id := stream.Identity{LegacyKey: intake.StreamKeyOfSum(r.processHash, d.format1KeyHasher.sum(d.attributeBuffer)), Sender: r.sender}
	name := d.instrumentHasher.sum(d.attributeBuffer)
	var buffer [256]byte
	text := append(binary.BigEndian.AppendUint64(buffer[:0], r.sender.ID), name[:]...)
	if p.Cumulative {
		id.Key = intake.StreamKey(r.senderHash, binary.BigEndian.AppendUint64(text, uint64(p.Start)))
		text = append(binary.BigEndian.AppendUint64(text[:0], uint64(p.Start)), instrument...)
		id.HostAttribute = r.hostAttribute
		id.Group = intake.GroupOfHash(r.nameAndStartTimeHasher.Hash(text))
	} else {
		id.Key = intake.StreamKey(r.senderHash, text)
	}
	if p.Start == 0 {
		return id
	}
	family := binread.AppendBytes(binary.BigEndian.AppendUint64(append(text[:0], name[:]...), uint64(p.Start)), r.serviceName)
	id.Family = intake.Hash(family)
	if r.instanceID != "" {
		id.Family, id.BareFamily = intake.Hash(binread.AppendBytes(family, r.instanceID)), id.Family
	}
	return id
}
