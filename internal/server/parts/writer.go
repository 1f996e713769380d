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

	// These fields hold the next message.
	rows      []*dmtv1.Row
	gaps      []*dmtv1.Row
	sizeBytes int

	// These fields identify the series of the last row.
	labels []string
	node   string
}

func addRows[T any](w *responseWriter, list []T, convert func(T) *dmtv1.Row) {
	for _, element := range list {
		if w.err != nil {
			return
		}
		w.add(convert(element))
	}
}

func (w *responseWriter) add(r *dmtv1.Row) {
	// Within a message, only the first row of a series has its labels and node.
	isSameNode := r.Node != "" && r.Node == w.node
	r.SameSeries = len(w.rows) > 0 && isSameNode && slices.Equal(r.Labels, w.labels)
	if r.SameSeries {
		r.Labels = nil
		r.Node = ""
	} else {
		w.labels = r.Labels
		w.node = r.Node
	}

	w.rows = append(w.rows, r)
	w.grow(r)
}

func (w *responseWriter) addGap(r *dmtv1.Row) {
	w.gaps = append(w.gaps, r)
	w.grow(r)
}

func (w *responseWriter) grow(r *dmtv1.Row) {
	w.sizeBytes += proto.Size(r) + rowOverheadBytes
	if w.sizeBytes >= messageBytes {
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
		w.err = w.send(&dmtv1.ReadResponse{
			Head: w.head,
			Rows: w.rows,
			Gaps: w.gaps,
			End:  end,
		})
	}

	w.head = nil
	w.rows = nil
	w.gaps = nil
	w.sizeBytes = 0
}
