package remotewrite

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
)

// seriesLabels holds the labels of one series. They make up most of a request, but most series need
// only their name, their edge and a key. So the labels of version 1.0 stay encoded until all is called.
type seriesLabels struct {
	decoded []label

	// encoded holds the fields that scan has accepted. It is empty once they are decoded.
	encoded              []byte
	nameField, edgeField fieldRange // within encoded; empty if the label is missing
}

type fieldRange struct{ from, to int }

// A label of version 1.0 with a short name and value has one byte for each tag and length:
//
//	+------+--------+------+--------+------+------+--------+-------+
//	| 0x0a | length | 0x0a | length | name | 0x12 | length | value |
//	+------+--------+------+--------+------+------+--------+-------+
const (
	field1Tag          = 1<<3 | byte(protowire.BytesType)
	field2Tag          = 2<<3 | byte(protowire.BytesType)
	labelNameOffset    = 4
	labelOverheadBytes = 6
)

// scan takes the short labels at the start of a series of version 1.0, and returns the remaining
// fields. It stops early unless the name precedes the edge and neither is repeated.
func (l *seriesLabels) scan(series []byte) (rest []byte) {
	at := 0
	for range maxLabels {
		b := series[at:]
		if len(b) < labelOverheadBytes || b[0] != field1Tag || b[1] >= 0x80 || b[2] != field1Tag {
			break
		}
		size, nameEnd := 2+int(b[1]), labelNameOffset+int(b[3])
		if size > len(b) || nameEnd+2 > size || b[nameEnd] != field2Tag || nameEnd+2+int(b[nameEnd+1]) != size {
			break
		}
		if name := b[labelNameOffset:nameEnd]; string(name) == nameLabel {
			if l.nameField.to > 0 {
				break
			}
			l.nameField = fieldRange{at, at + size}
		} else if string(name) == edgeLabel {
			if l.nameField.to == 0 || l.edgeField.to > 0 {
				break
			}
			l.edgeField = fieldRange{at, at + size}
		}
		at += size
	}
	l.encoded = series[:at]
	return series[at:]
}

// all returns the labels in the order of the request. The caller may reorder them.
func (l *seriesLabels) all() []label {
	for b := l.encoded; len(b) > 0; b = b[2+b[1]:] {
		l.decoded = append(l.decoded, scannedLabel(b))
	}
	l.encoded = nil
	return l.decoded
}

// scannedLabel decodes the first field of b, which scan has accepted.
func scannedLabel(b []byte) label {
	return label{unsafeString(b[labelNameOffset:][:b[3]]), unsafeString(b[labelOverheadBytes+b[3] : 2+b[1]])}
}

// nameAndEdge returns the values of the labels __name__ and le.
func (l *seriesLabels) nameAndEdge() (name, edge string) {
	if len(l.encoded) == 0 {
		return metricNameOf(l.decoded), labelValueOf(l.decoded, edgeLabel)
	}
	if l.nameField.to > 0 {
		name = scannedLabel(l.encoded[l.nameField.from:]).value
	}
	if l.edgeField.to > 0 {
		edge = scannedLabel(l.encoded[l.edgeField.from:]).value
	}
	return name, edge
}

// appendOthers appends all labels but __name__ and le, in the encoding of version 1.0.
func (l *seriesLabels) appendOthers(b []byte) []byte {
	if len(l.encoded) > 0 {
		b = append(b, l.encoded[:l.nameField.from]...)
		if l.edgeField.to > 0 {
			b = append(b, l.encoded[l.nameField.to:l.edgeField.from]...)
		}
		return append(b, l.encoded[max(l.nameField.to, l.edgeField.to):]...)
	}
	for _, x := range l.decoded {
		if x.name != nameLabel && x.name != edgeLabel {
			size := 2 + protowire.SizeBytes(len(x.name)) + protowire.SizeBytes(len(x.value))
			b = binary.AppendUvarint(append(b, field1Tag), uint64(size))
			b = binread.AppendBytes(append(b, field1Tag), x.name)
			b = binread.AppendBytes(append(b, field2Tag), x.value)
		}
	}
	return b
}
