package api

import (
	"errors"
	"strings"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// The time is 2026-05-10T12:00:00Z.
func TestFindWindowSlip_DecidesForReadsAndRemovals(t *testing.T) {
	const accepted, warned, rejected = "accepted", "warned of", "rejected"

	f := func(from, to, tz, want, meant string) {
		t.Helper()

		read := &dmtv1.QueryRequest{Metric: "m", From: from, To: to, Tz: tz}
		got, text := accepted, strings.Join(RequestWarnings(read, spanTestNow), "; ")
		if _, err := QueryFromProto(read, spanTestNow); err != nil {
			got, text = rejected, err.Error()
		} else if text != "" {
			got = warned
		}
		if got != want || !strings.HasSuffix(text, meant) {
			t.Errorf("a read from %q to %q in %q is %s (%s), want %s with %q", from, to, tz, got, text, want, meant)
		}

		if tz != "" { // a removal has no zone
			return
		}
		_, deleteErr := DeletionFromProto(&dmtv1.DeleteRequest{Metric: "m", From: from, To: to}, spanTestNow)
		_, quarantineErr := QuarantineFromProto(&dmtv1.QuarantineRequest{Metric: "m", From: from, To: to}, spanTestNow)
		for _, err := range []error{deleteErr, quarantineErr} {
			in, isRejected := errors.AsType[*window.InputError](err)
			if isRejected != (want != accepted) || isRejected && in.Reason != window.ReasonBadTime {
				t.Errorf("a removal from %q to %q gives %v, but a read is %s", from, to, err, want)
			}
		}
	}

	// An end without a date.
	f("2026-04-13 14:00", "16:00", "", rejected, "2026-04-13T16:00")
	f("2026-04-30T22:00", "06:00:30", "", rejected, "2026-05-01T06:00:30")
	f("2026-04-13T14:00Z", "16:00", "", rejected, "2026-04-13T16:00Z")
	f("2026-04-13T14:00+05:30", "16:00", "", rejected, "2026-04-13T16:00+05:30")
	f("2026-05-09 16:00", "16:00", "", rejected, "2026-05-10T16:00")
	f("2026-05-09 16:00:01", "16:00", "", accepted, "")
	f("2026-05-09 22:00", "06:00", "", accepted, "")
	f("2026-05-10 01:00", "02:00", "", accepted, "")
	f("2026-05-10 01:00", "02:00", "+13:00", rejected, "2026-05-10T02:00") // where it is 11 May
	f("2026-04-13", "16:00", "", warned, "2026-04-13T16:00")
	f("2026-05-09", "00:00", "", warned, "2026-05-10T00:00")
	f("2026-05-10", "23:59:59", "", accepted, "")
	for _, from := range []string{"14:00", "yesterday", "30d", "now-3d", "1776088800"} {
		f(from, "16:00", "", accepted, "")
	}
	f("2026-04-13 14:00", "today", "", accepted, "")
	f("2026-04-13 14:00", "2h", "", accepted, "")

	// A number that looks like a date.
	f("20260420", "", "", warned, "2026-04-20")
	f("20260420", "2026-04-21", "Asia/Tokyo", warned, "2026-04-20")
	f("202604", "now", "", warned, "2026-04-01")
	f("2026.04", "", "", warned, "2026-04-01")
	f("1990", "", "", warned, "1990-01-01")
	f("20991231", "16:00", "", warned, "2099-12-31")
	f("-3600", "", "", warned, "-1h")
	f("-0.5", "", "", warned, "-500ms")
	f("-62135596800", "", "", warned, "-1h")
	f("2026", "1974-01-01T00:00:01Z", "", warned, "2026-01-01")
	f("2026", "1974-01-01", "", accepted, "")
	f("20260420", "20260421", "", accepted, "")
	f("-3600", "3600", "", accepted, "")
	for _, from := range []string{"0", "-0", "1000", "1989", "2100", "202613", "20260230", "19891231", "100000000", "1969-12-31", "-1h"} {
		f(from, "", "", accepted, "")
	}
}

func TestReadAt_RejectsOnlyADayWithoutDashes(t *testing.T) {
	if _, err := ReadAt("20260420", spanTestNow, nil); err == nil || !strings.HasSuffix(err.Error(), "write 2026-04-20") {
		t.Errorf("ReadAt(20260420) = %v, want an error with the date", err)
	}
	for text, want := range map[string]int64{"2026": 2026, "202604": 202604, "20260230": 20260230, "-5": -5, "1970-01-02": 86400} {
		if got, err := ReadAt(text, spanTestNow, nil); got.Unix() != want || err != nil {
			t.Errorf("ReadAt(%s) = %d, %v, want %d", text, got.Unix(), err, want)
		}
	}
}
