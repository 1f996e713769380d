package marks

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"testing"

	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// checkpoint returns a checkpoint whose group and family have the given hash.
func checkpoint(sender uint64, hash uint32, lastMs int64) []byte {
	b := binary.AppendUvarint(binary.BigEndian.AppendUint64([]byte{0x41, 3}, sender), uint64(lastMs))
	return append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(b, hash), uint64(hash)), "body"...)
}

func keyOf(n int) (key Key) {
	binary.BigEndian.PutUint32(key[:], uint32(n))
	return key
}

func TestTable_IndexesMatchARecount(t *testing.T) {
	r, table := rand.New(rand.NewPCG(1, 2)), NewTable()
	editor, model := table.Edit(new(Changes), 1), make(map[Key]groupKey)
	for step := range 3000 {
		key, g := keyOf(r.IntN(12)), groupKey{1 + r.Uint64N(3), 1 + r.Uint32N(2)}
		var value []byte
		delete(model, key)
		if r.IntN(2) == 0 {
			model[key], value = g, checkpoint(g.senderHash, g.nameAndStartHash, 1)
			editor.SetSender(metricstream.SenderKey(g.senderHash), []byte("sender"))
		}
		editor.Set(key, value, false)
		groups, families, senders := make(map[groupKey]int), make(map[uint32]int), make(map[uint64]bool)
		for _, o := range model {
			groups[o]++
			families[o.nameAndStartHash]++
			senders[o.senderHash] = true
		}
		hash, _ := table.Find(key, 1)
		group, _ := table.Group(g.senderHash, g.nameAndStartHash, 100)
		family, _ := table.Family(uint64(g.nameAndStartHash), 100)
		got := fmt.Sprint(hash, len(group), len(family), table.StreamCount(), table.LiveStreams(1), table.Len())
		want := fmt.Sprint(Hash(value), groups[g], families[g.nameAndStartHash], len(model), len(model), len(model)+len(senders))
		if got != want {
			t.Fatalf("step %d: hash, group, family, streams, live, marks = %s, want %s", step, got, want)
		}
		for _, s := range append(group, family...) {
			if model[s.Key] != (groupKey{s.Sender, g.nameAndStartHash}) {
				t.Fatalf("step %d: %v is listed under %v, want %v", step, s, g, model[s.Key])
			}
		}
	}
}
