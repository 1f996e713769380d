package stream

import "testing"

func TestScrapeSeconds_FindsExactlyTheSpansWithAScrape(t *testing.T) {
	for _, second := range []int64{0, 63, 64, 100, 127, 128} {
		var s scrapeSeconds
		s.add(Source{1, 2}, second)
		s.add(Source{2, 1}, 70)
		s.add(Source{1, 1}, 71)

		for from := range int64(200) {
			for to := range int64(200) {
				want := from <= second && second < to
				if got := s.hasAny(Source{1, 2}, from, to); got != want {
					t.Fatalf("hasAny(%d, %d) with a scrape at %d = %t, want %t", from, to, second, got, want)
				}
			}
		}
	}
}

func TestScrapeSeconds_RemembersTenMinutesOfALargeFleet(t *testing.T) {
	const senders = 3000
	var s scrapeSeconds
	for second := int64(0); second < 600; second += 15 {
		for sender := range uint64(senders) {
			s.add(Source{Sender: sender}, second)
		}
	}

	for sender := range uint64(senders) {
		if !s.hasAny(Source{Sender: sender}, 0, 1) {
			t.Fatalf("the first scrape of sender %d is forgotten", sender)
		}
	}
}
