package api

import (
	"errors"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// The time is 2026-05-10T12:00:00Z.
func TestCheckWindowSlips_DecidesForReadsAndRemovals(t *testing.T) {
	const accepted, rejected = "accepted", "rejected"

	f := func(from, to, tz, want, meant string) {
		t.Helper()

		read := &dmtv1.QueryRequest{Metric: "m", From: from, To: to, Tz: tz}
		got, text := accepted, ""
		if _, err := QueryFromProto(read, spanTestNow); err != nil {
			got, text = rejected, err.Error()
		}
		if got != want || !strings.HasSuffix(text, meant) {
			t.Errorf("a read from %q to %q in %q is %s (%s), want %s with %q", from, to, tz, got, text, want, meant)
		}

		if tz != "" { // a removal has no zone
			return
		}
		_, deleteErr := DeletionFromProto(&dmtv1.DeleteRequest{Metric: "m", From: from, To: to}, spanTestNow)
		_, quarantineErr := QuarantineFromProto(&dmtv1.QuarantineRequest{Metric: "m", From: from, To: to}, spanTestNow)
		_, releaseErr := QuarantineFromProto(&dmtv1.QuarantineRequest{Metric: "m", From: from, To: to, Release: true}, spanTestNow)
		for _, err := range []error{deleteErr, quarantineErr, releaseErr} {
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
	f("2026-04-13", "16:00", "", rejected, "2026-04-13T16:00")
	f("2026-05-09", "00:00", "", rejected, "2026-05-10T00:00")
	f("2026-05-10", "23:59:59", "", accepted, "")
	for _, from := range []string{"14:00", "yesterday", "30d", "now-3d", "0"} {
		f(from, "16:00", "", accepted, "")
	}
	f("2026-04-13 14:00", "today", "", accepted, "")
	f("2026-04-13 14:00", "2h", "", accepted, "")

	// A Unix time since 1990 is like a bare date.
	for _, from := range []string{"1776088800", "1776088800.5", "1776088800000", "1776088800000000000"} { // 2026-04-13T14:00Z
		f(from, "16:00", "", rejected, "2026-04-13T16:00")
	}
	f("1776088800", "16:00", "+13:00", rejected, "2026-04-14T16:00")
	f("1776088800", "16:00", "+05:30", rejected, "2026-04-14T16:00") // where it is 19:30
	f("1776088800", "13:00", "-05:00", rejected, "2026-04-13T13:00") // where it is 09:00
	f("631152000", "16:00", "", rejected, "1990-01-01T16:00")
	f("1778342400", "16:00", "", rejected, "2026-05-10T16:00") // 24 hours
	f("1778342401", "16:00", "", accepted, "")

	// A number that looks like a day with a time.
	f("", "2026042010", "", rejected, "2026-04-20T10:00:00")
	f("", "202604201030", "", rejected, "2026-04-20T10:30:00")
	f("", "20260420103015", "", rejected, "2026-04-20T10:30:15")
	f("", "20260420103015.250", "", rejected, "2026-04-20T10:30:15")
	f("2026-04-01", "20260420103015", "Asia/Tokyo", rejected, "2026-04-20T10:30:15")
	f("", "19900101000000", "", rejected, "1990-01-01T00:00:00")
	f("", "20260512120000", "", rejected, "2026-05-12T12:00:00")
	f("202604201030", "", "", rejected, "2026-04-20T10:30:00")
	f("202604201030", "16:00", "", rejected, "2026-04-20T10:30:00")
	f("2026042010", "9999999999", "", rejected, "2026-04-20T10:00:00")
	f("199001010000", "", "", rejected, "1990-01-01T00:00:00")
	f("20991231235959", "9999-01-01", "", rejected, "2099-12-31T23:59:59")
	f("21000101000000", "9999-01-01", "", accepted, "")
	for _, to := range []string{
		"19891231235959", "20260512120001", "20991231235959", "9999999999", "2026042024", "20260230000000", "1776088800000",
	} {
		f("", to, "", accepted, "")
	}
	f("1", "9999999999", "", accepted, "")
	f("0", "20991231235959", "", accepted, "")

	// A number before 1990.
	const advice = "as in 30m, or a date, as in 2026-11-23"
	for _, number := range []string{"30", "3600", "0930", "1.5", "2026", "202604", "270106", "604800000", "631151999", "-3600", "-0.5"} {
		f(number, "", "", rejected, advice)
		f(number, "20991231235959", "", rejected, advice)
		f("", number, "", rejected, advice)
		f("2h", number, "", rejected, advice)
	}
	f("60", "30", "", rejected, advice)
	f("20260420", "", "", rejected, "2026-04-20")
	f("", "20260420", "", rejected, "2026-04-20")
	f("20260420", "2026-04-21", "Asia/Tokyo", rejected, "2026-04-20")
	f("2026", "1974-01-01T00:00:01Z", "", rejected, advice)
	f("2026", "1974-01-01", "", accepted, "")
	f("-3600", "3600", "", accepted, "")
	for _, from := range []string{"0", "1", "631152000", "1969-12-31", "-1h"} {
		f(from, "", "", accepted, "")
	}
}

// As a Unix time, 2026042010 is in 2034. It is no slip once that time is at most a year ahead.
func TestCheckWindowSlips_TakesALikelyUnixTimeAtItsWord(t *testing.T) {
	const number = "2026042010"
	yearBefore := time.Unix(2026042010, 0).UTC().AddDate(-1, 0, 0)

	for now, want := range map[time.Time]bool{yearBefore.Add(-time.Second): true, yearBefore: false, yearBefore.AddDate(20, 0, 0): false} {
		for _, ends := range [][2]string{{number, ""}, {"", number}} {
			if slip := CheckWindowSlips(ends[0], ends[1], now, time.UTC); (slip != nil) != want {
				t.Errorf("CheckWindowSlips(%q, %q) at %v = %v, want a slip: %t", ends[0], ends[1], now, slip, want)
			}
		}
	}
}

func TestReadAt_RejectsOnlyNumbersAround1970(t *testing.T) {
	if _, err := ReadAt("20260420", spanTestNow, nil); err == nil || !strings.HasSuffix(err.Error(), "write 2026-04-20") {
		t.Errorf("ReadAt(20260420) = %v, want an error with the date", err)
	}
	for _, text := range []string{"30", "-3600"} {
		if _, err := ReadAt(text, spanTestNow, nil); err == nil {
			t.Errorf("ReadAt(%s) succeeds, want an error", text)
		}
	}
	for text, want := range map[string]int64{"0": 0, "473385600": 473385600, "-315619200": -315619200, "1970-01-02": 86400} {
		if got, err := ReadAt(text, spanTestNow, nil); got.Unix() != want || err != nil {
			t.Errorf("ReadAt(%s) = %d, %v, want %d", text, got.Unix(), err, want)
		}
	}
}
