package parts

import (
	"slices"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	// messageBytes is the size at which a message is sent. A gateway holds one message of each cluster.
	messageBytes = 128 << 10

	// rowOverheadBytes counts towards messageBytes for each row, because a decoded row takes that much.
	rowOverheadBytes = 64
)

// responseWriter packs rows into messages. After an error of send it drops all rows.
type responseWriter struct {
	send func(*dmtv1.ReadResponse) error
	head *dmtv1.ReadHead // nil once it is sent
	end  *dmtv1.ReadEnd
	err  error

	rows, gaps []*dmtv1.Row
	sizeBytes  int
	labels     []string // of the last row
	node       string
}

func addRows[T any](w *responseWriter, list []T, convert func(T) *dmtv1.Row) {
	for i := 0; i < len(list) && w.err == nil; i++ {
		w.add(convert(list[i]))
	}
}

func (w *responseWriter) add(r *dmtv1.Row) {
	if r.SameSeries = len(w.rows) > 0 && r.Node != "" && r.Node == w.node && slices.Equal(r.Labels, w.labels); r.SameSeries {
		r.Labels, r.Node = nil, ""
	} else {
		w.labels, w.node = r.Labels, r.Node
	}
	w.rows = append(w.rows, r)
	w.grow(r)
}

func (w *responseWriter) addGap(r *dmtv1.Row) {
	w.gaps = append(w.gaps, r)
	w.grow(r)
}

func (w *responseWriter) grow(r *dmtv1.Row) {
	if w.sizeBytes += proto.Size(r) + rowOverheadBytes; w.sizeBytes >= messageBytes {
		w.sendMessage(nil)
	}
}

// flush sends a message, even an empty one.
func (w *responseWriter) flush() error {
	w.sendMessage(nil)
	return w.err
}

func (w *responseWriter) finish() error {
	w.sendMessage(w.end)
	return w.err
}

func (w *responseWriter) sendMessage(end *dmtv1.ReadEnd) {
	if w.err == nil {
		w.err = w.send(&dmtv1.ReadResponse{Head: w.head, Rows: w.rows, Gaps: w.gaps, End: end})
	}
	w.head, w.rows, w.gaps, w.sizeBytes = nil, nil, nil, 0
}
