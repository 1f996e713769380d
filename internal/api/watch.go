package api

import (
	"crypto/sha256"
	"fmt"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"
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

// AnswerDigest identifies the content of a response, so that a watch need not keep its last one.
type AnswerDigest [sha256.Size]byte

// DigestAnswer returns the digest of a response. It ignores the applied log index, the number of merged buckets,
// and the time span of the response as a whole.
func DigestAnswer(r *dmtv1.QueryResponse) (AnswerDigest, error) {
	// The results are too large to copy, or to encode at once.
	results := r.ProtoReflect().Descriptor().Fields().ByName("results")
	head := withoutField(r.ProtoReflect(), results).Interface().(*dmtv1.QueryResponse)
	head.AppliedIndex, head.BucketsMerged = 0, 0
	head.From, head.To, head.AskedFrom, head.AskedTo = nil, nil, nil, nil

	hash := sha256.New()
	encoder := protodelim.MarshalOptions{MarshalOptions: proto.MarshalOptions{Deterministic: true}}
	if _, err := encoder.MarshalTo(hash, head); err != nil {
		return AnswerDigest{}, err
	}
	for _, result := range r.GetResults() {
		if _, err := encoder.MarshalTo(hash, result); err != nil {
			return AnswerDigest{}, err
		}
	}
	return AnswerDigest(hash.Sum(nil)), nil
}
