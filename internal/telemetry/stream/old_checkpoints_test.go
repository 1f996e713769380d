package stream

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"testing"
)

// The rules of old cluster formats wrote these checkpoints. Never regenerate them.
const (
	// cumulativePoint(0, 20, 5) and cumulativePoint(10, 20, 50)
	twoProcessesOfFormat1 = "218080c2a4898fbdf9188090dfc04a000b000001000580c8afa02580c8afa025000b0000010032"
	// scrapedBy(0, 20, 4), which is OTLP without a start time
	unknownStartOfFormat1 = "21008090a1e5d38fbdf9188190a1e5d38fbdf9180b0000010004"
	// deltaPoint(0, 20, 4) and deltaPoint(40, 60, 4)
	deltaOfFormat1 = "118080c2a4898fbdf9188090dfc04a8090dfc04a8090dfc04a"
	// scrapedBy(1, 20, 4)
	scrapedOfFormat1 = "318090a1e5d38fbdf918000000000000000001000b0000010004"

	// deltaPoint(0, 60, 20)
	deltaOfFormat6 = "4102000000004c2f32b9e0b8ce9aa9340000000098dd4acd12808084c9929efaf23180b09dc2df01"
	// scrapedBy(1, 0, 50000) and scrapedBy(1, 15, 50100)
	scrapedOfFormat6 = "4101000000000d4cbb2a98d9cb9aa934000000013180ac8995c18fbdf91880acc7f0370000000000000001000b00000100b48703"
	// inBuckets(1, 10, 0, 20, 2).withSum(70).cumulativeAt(0)
	explicitOfFormat6 = "4103000000004c2f32b980e4ca9aa9340000000100000000e8b7be44" +
		"2180d0a4e2a98dbdf91880b09dc2df01009f40518000000000000201010400020402"
	// withStartTime(-20, classicAt(0, 5, 1))
	classicOfFormat6 = "4101000000000d4cbb2a80e4ca9aa93400000001" +
		"328080c2a4898fbdf9180100000000000000010080f0e2e3be8ebdf918001f0205020001040000"
)

func TestSession_ContinuesCheckpointsOfFormat1(t *testing.T) {
	s := newFakeStore(t)
	first, second, unknown := identityOf("a", 1), identityOf("a", 1), identityOf("u", 1)
	second.Key[15], second.Family = 1, 7
	deltas, scraped := deltaIdentity(), scrapedIdentity("s")
	s.values[first.LegacyKey] = fromHex(t, twoProcessesOfFormat1)
	s.values[unknown.LegacyKey] = fromHex(t, unknownStartOfFormat1)
	s.values[deltas.LegacyKey] = fromHex(t, deltaOfFormat1)
	s.values[scraped.LegacyKey] = fromHex(t, scrapedOfFormat1)

	s.send(first, cumulativePoint(0, 20, 5), "repeated")
	s.send(first, cumulativePoint(0, 30, 7), "2")
	s.send(second, cumulativePoint(10, 30, 53), "3")
	s.send(unknown, scrapedBy(0, 35, 9), "5")
	s.send(deltas, deltaPoint(0, 20, 4), "repeated")
	s.send(deltas, deltaPoint(20, 30, 1), "1")
	s.send(deltas, deltaPoint(40, 60, 4), "repeated")
	s.send(scraped, scrapedBy(1, 35, 6), "2")
	for _, id := range []Identity{first, unknown, deltas} {
		if left := s.values[id.LegacyKey]; left != nil {
			t.Errorf("the checkpoint %x of format 1 is left", left)
		}
	}
}

// The last point is a retry, and the next one adds only its new values.
func TestSession_ContinuesCheckpointsWithoutEvidence(t *testing.T) {
	f := func(checkpoint string, id Identity, last, next Point, want string) {
		t.Helper()
		s := newFakeStore(t)
		s.values[id.Key] = fromHex(t, checkpoint)
		s.send(id, last, "repeated")
		s.send(id, next, want)
		s.send(id, next, "repeated")
	}
	f(deltaOfFormat6, deltaIdentity(), deltaPoint(0, 60, 20), deltaPoint(60, 120, 7), "7")
	f(scrapedOfFormat6, scrapedIdentity("a"), scrapedBy(1, 15, 50100), scrapedBy(1, 30, 50200), "100")
	f(scrapedOfFormat6, scrapedIdentity("a"), scrapedBy(1, 15, 50100), scrapedBy(1, 30, 60), "60")
	f(explicitOfFormat6, identityOf("a", 1),
		inBuckets(1, 10, 0, 20, 2).withSum(70).cumulativeAt(0), inBuckets(1, 10, 3, 20, 2).withSum(115).cumulativeAt(15), "3")
	f(classicOfFormat6, scrapedIdentity("a"), withStartTime(-20, classicAt(0, 5, 1)), withStartTime(-20, classicAt(15, 6, 2)), "2")
}

func TestCheckpoint_DecodesFormat1(t *testing.T) {
	intervals, err := decodeIngestedIntervals(fromHex(t, "11"+"e807"+"64"+"0a"+"01"))
	if want := []ingestedInterval{{interval{1000, 1100}, true, 0}, {interval{1110, 1111}, true, 0}}; err != nil || !slices.Equal(intervals, want) {
		t.Errorf("decodeIngestedIntervals = %v, %v, want %v", intervals, err, want)
	}

	// Each start time is relative to the previous one. Adoption and salvage write such lists back.
	for text, want := range map[string][2]int64{
		"21e80764002dbff800000000000003010001030305ac02000501" + "0100000b000000": {1000, 1001},
		"2100dc0bdd0b0b0000010004" + "e807f403000b0000010001":                     {0, 1000},
	} {
		processes, err := decodeProcessStates(fromHex(t, text))
		if err != nil || len(processes) != 2 || [2]int64{processes[0].startedAt, processes[1].startedAt} != want {
			t.Fatalf("decodeProcessStates(%s) = %+v, %v, want the start times %v", text, processes, err, want)
		}
		if again := encodeProcessStates(processes); !bytes.Equal(again, fromHex(t, text)) {
			t.Errorf("encodeProcessStates = %x, want %s", again, text)
		}
	}
}

// The log of the stopped member, and the checkpoints of the cluster, are of format 1.
func TestSalvage_ComparesCheckpointsOfFormat1(t *testing.T) {
	f := func(name, checkpoint, from, to string, want Verdict) []byte {
		t.Helper()
		return wantSalvage(t, name, fromHex(t, checkpoint), fromHex(t, from), fromHex(t, to), want)
	}

	const (
		sinceNoon = "118080c2a4898fbdf918"
		upTo10    = sinceNoon + "80c8afa025"
		upTo15    = sinceNoon + "80acc7f037"
		upTo20    = sinceNoon + "8090dfc04a"
		upTo30    = sinceNoon + "80d88ee16f"
		withGap   = upTo10 + "80c8afa02580c8afa025" // and from 20 to 30
	)
	f("delta, and nothing since", upTo10, upTo10, upTo20, Counted)
	f("delta, and it was counted", upTo30, upTo10, upTo20, Repeated)
	f("delta, of which a part was counted", upTo15, upTo10, upTo20, Conflict)
	s, id := newFakeStore(t), deltaIdentity()
	s.values[id.LegacyKey] = f("delta, and the sender went on", withGap, upTo10, upTo20, Counted)
	s.send(id, deltaPoint(10, 20, 1), "repeated")
	s.send(id, deltaPoint(30, 40, 1), "1")

	const (
		first      = "2180d0a4e2a98dbdf91880b09dc2df01000b0000010001" // cumulativePoint(-60, 0, 1)
		grown      = "2180d0a4e2a98dbdf91880f8cce28402000b0000010003" // cumulativePoint(-60, 10, 3)
		withSecond = first + "80dce4b2970280e497d012000b0000010001"   // and cumulativePoint(15, 20, 1)

		old         = "2180c0c8c5b9e0bbf91880c0f9decfae0181c0f9decfae010b0000010001" // cumulativePoint(-6000, 0, 1)
		ended       = "2180f898a594e0bbf91880e8c3c5b21d81e8c3c5b21d0b0000010001"     // cumulativePoint(-6010, -5000, 1)
		silent      = "2180c0c8c5b9e0bbf9188080d194b5748180d194b5740b0000010001"     // cumulativePoint(-6000, -2000, 1)
		silentGrown = "2180c0c8c5b9e0bbf91880a0e5b9c291018180d194b5740b0000010003"   // cumulativePoint(-6000, -1000, 3)
	)
	f("a process that may be forgotten", old, "", ended, Conflict)
	f("a process that may be forgotten with a part", first, silent, silentGrown, Conflict)
	f("a second process", grown, first, withSecond, Counted)
	s = newFakeStore(t)
	s.values[Key{1}] = f("a process that ended, and another one", withSecond, first, grown, Counted)
	for _, p := range []Point{cumulativePoint(-60, 30, 5), cumulativePoint(15, 30, 3)} {
		s.send(otlpIdentity(p), p, "2")
	}
}

// rewriteInFormat6 removes the evidence and the layouts from the checkpoints of streams.
func (s *fakeStore) rewriteInFormat6(ids []Identity) {
	for _, id := range ids {
		if h, body := Split(s.values[id.Key]); body != nil {
			s.values[id.Key] = h.encodeWithBody(nil, withoutLayout(body))
		}
	}
}

// rewriteInFormat1 moves the checkpoints of streams to their keys of format 1, and removes the records of their senders.
func (s *fakeStore) rewriteInFormat1(ids []Identity) {
	for _, id := range ids {
		h, body := Split(s.values[id.Key])
		if h.Sender == 0 {
			continue
		}
		delete(s.values, id.Key)
		delete(s.values, SenderKey(h.Sender))

		body = withoutLayout(body)
		if covered, err := decodeMergedIntervals(body); err == nil {
			body = encodeFormat1Intervals(covered)
		} else if own, err := decodeProcessStates(body); err == nil {
			all, _ := decodeProcessStates(s.values[id.LegacyKey])
			all = append(all, own...)
			slices.SortFunc(all, func(a, b processState) int { return cmp.Compare(a.startedAt, b.startedAt) })
			body = encodeProcessStates(all)
		}
		s.values[id.LegacyKey] = body
	}
}

// encodeFormat1Intervals is the inverse of decodeFormat1Intervals.
func encodeFormat1Intervals(covered []interval) []byte {
	b := []byte{deltaVersion}
	end := int64(0)
	for _, c := range covered {
		b = binary.AppendUvarint(b, uint64(c.start-end))
		b = binary.AppendUvarint(b, uint64(c.end-c.start))
		end = c.end
	}
	return b
}
