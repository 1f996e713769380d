package transport

import (
	"fmt"
	"net/http"
	"strings"
)

// Handshake is the state that two members compare before they exchange Raft messages.
// It reveals a peer that has lost data, which Raft itself assumes never happens.
type Handshake struct {
	Epoch     string        // changes when the cluster is recovered or restored; empty at first
	Committed Fingerprint   // of an entry known to be committed
	Tail      []Fingerprint // of the entries after the last committed one, at most MaxTail
}

// MaxTail limits the length of Handshake.Tail. No more entries are in flight at once.
const MaxTail = 64

// Fingerprint distinguishes a log entry from a different one at the same index. The
// zero value stands for an unknown entry.
type Fingerprint struct {
	Index, Term uint64
	Sum         uint32 // CRC-32C of the data
}

// String formats the fingerprint as it appears in headers.
func (m Fingerprint) String() string { return fmt.Sprintf("%d %d %08x", m.Index, m.Term, m.Sum) }

func parseMark(text string) (m Fingerprint, err error) {
	_, err = fmt.Sscanf(text, "%d %d %x", &m.Index, &m.Term, &m.Sum)
	return m, err
}

// headers are how a Handshake travels. Members of the first version send none.
func (g Handshake) headers() [][2]string {
	tail := make([]string, len(g.Tail))
	for i, m := range g.Tail {
		tail[i] = m.String()
	}
	return [][2]string{{headerHistory, g.Epoch}, {headerCommitted, g.Committed.String()}, {headerTail, strings.Join(tail, ",")}}
}

func greetingOf(h http.Header) (g Handshake, err error) {
	g.Epoch = h.Get(headerHistory)
	if text := h.Get(headerCommitted); text != "" {
		g.Committed, err = parseMark(text)
	}
	if text := h.Get(headerTail); text != "" && err == nil {
		for part := range strings.SplitSeq(text, ",") {
			m, perr := parseMark(part)
			if err = perr; err != nil || len(g.Tail) == MaxTail {
				break
			}
			g.Tail = append(g.Tail, m)
		}
	}
	return g, err
}
