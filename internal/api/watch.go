package api

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// The minimum, maximum and default interval between two responses of a watch.
const (
	WatchEveryLeast   = 100 * time.Millisecond
	WatchEveryMost    = time.Hour
	WatchEveryDefault = time.Second
)

// WatchEvery parses WatchRequest.every. The empty string gives WatchEveryDefault.
func WatchEvery(text string) (time.Duration, error) {
	if text == "" {
		return WatchEveryDefault, nil
	}
	every, err := time.ParseDuration(text)
	if err != nil {
		every, err = window.ParseDuration(text)
	}
	if err != nil {
		return 0, &window.InputError{Field: "every", Reason: ReasonBadTime, Message: fmt.Sprintf("%.40q is not a duration like 1s or 250ms", text)}
	}
	return every, CheckWatchEvery(every)
}

// CheckWatchEvery rejects an interval between responses that is too short or too long.
func CheckWatchEvery(every time.Duration) error {
	if every >= WatchEveryLeast && every <= WatchEveryMost {
		return nil
	}
	return &window.InputError{
		Field: "every", Reason: ReasonRange, Limit: fmt.Sprintf("%v to %v", WatchEveryLeast, WatchEveryMost),
		Message: fmt.Sprintf("%v is not between %v and %v", every, WatchEveryLeast, WatchEveryMost),
	}
}

// SameAnswer reports whether two responses have the same content. It ignores the applied log index,
// the number of merged buckets, and the time span of the response as a whole.
func SameAnswer(a, b *dmtv1.QueryResponse) bool {
	plain := func(r *dmtv1.QueryResponse) *dmtv1.QueryResponse {
		c := proto.CloneOf(r)
		c.AppliedIndex, c.BucketsMerged = 0, 0
		// Ignore the span of the whole response. The span of each single result is still compared.
		c.From, c.To, c.AskedFrom, c.AskedTo = nil, nil, nil, nil
		return c
	}
	return proto.Equal(plain(a), plain(b))
}
