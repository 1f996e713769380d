package storage

import (
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
)

// checkpointOf returns a checkpoint in group 1 and family 1.
func checkpointOf(sender uint64, lastMs int64, ended bool) []byte {
	b := binary.AppendUvarint(binary.BigEndian.AppendUint64([]byte{0x41, 3}, sender), uint64(lastMs))
	b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, 1), 1)
	if ended {
		b[1], b = 7, binary.AppendUvarint(b, uint64(lastMs))
	}
	return append(b, "body"...)
}

func TestMarks_AreEvictedThroughTheLog(t *testing.T) {
	const now, hour = int64(10 * time.Hour / time.Millisecond), int64(time.Hour / time.Millisecond)
	db := newDB(t)
	mustApply(t, db, &Entry{Index: 2, Term: 1, ClockMs: now, Kind: KindFormat, Format: ClusterFormat2})
	index := uint64(2)
	apply := func(want Status, m Marked) {
		t.Helper()
		index++
		if o := mustApply(t, db, marked(index, now, m))[0]; o.Status != want {
			t.Fatalf("Apply(%d) = %v, want %v", index, o.Status, want)
		}
	}
	check := func(want string) {
		t.Helper()
		for range 2 { // check in memory, then after reloading the file
			_, group := db.StreamGroup(1, 1, 10)
			_, family := db.StreamFamily(1, 10)
			var ended []byte
			for _, s := range db.EndedStreams(now, 10) {
				ended = append(ended, s.Key[0])
			}
			got := fmt.Sprintf("streams %d live %d group %d family %d ended %v sender %q forgotten %dh", db.MarkCount(), db.LiveStreams(),
				group, family, ended, marksOf(t, db, metricstream.SenderKey(1))[0], db.ForgottenMs()/hour)
			if got != want {
				t.Errorf("state = %s, want %s", got, want)
			}
			mustFlush(t, db)
			db = reopen(t, db)
		}
	}
	values := [][]byte{checkpointOf(1, now-1, true), checkpointOf(1, now-2*hour, false), checkpointOf(1, now, false)}
	sender := &Mark{Key: metricstream.SenderKey(1), Value: []byte("s")}
	for i, v := range values {
		apply(Applied, Marked{Marks: []Mark{{MarkKey{byte(i)}, 0, v}}, Sender: sender, Family: 1, FamilySize: uint32(i)})
	}
	apply(Moved, Marked{Marks: []Mark{{MarkKey{9}, 0, values[0]}}, Family: 1, FamilySize: 2})
	apply(Moved, Marked{Marks: []Mark{{MarkKey{9}, 0, values[0]}}, Sender: &Mark{Key: sender.Key, Value: []byte("other")}})
	check(`streams 3 live 1 group 3 family 3 ended [1 0] sender "s" forgotten 0h`)

	remove := func(i byte) Mark { return Mark{MarkKey{i}, MarkHash(values[i]), nil} }
	apply(Applied, Marked{Marks: []Mark{remove(1)}, Forget: true})
	apply(Applied, Marked{Marks: []Mark{remove(0)}})
	check(`streams 1 live 1 group 1 family 1 ended [] sender "s" forgotten 8h`)

	// Without a log entry, no mark is evicted.
	index++
	mustApply(t, db, &Entry{Index: index, Term: 1, ClockMs: now + MarkMemory.Milliseconds(), Kind: KindAcceptClock})
	if list := db.ExpiredStreams(10); len(list) != 1 || marksOf(t, db, list[0].Key)[0] == nil {
		t.Fatalf("ExpiredStreams = %v, want one stream that still exists", list)
	}
	apply(Applied, Marked{Marks: []Mark{remove(2)}, Forget: true})
	check(`streams 0 live 0 group 0 family 0 ended [] sender "" forgotten 10h`)
}
