package datafile

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestRead_Times(t *testing.T) {
	f := func(text, format string) {
		t.Helper()
		wantRows(t, "time;node;value\n"+text+";a;1\n", Options{TimeFormat: format}, "1795428000 a 1")
	}
	for _, text := range []string{
		"1795428000", "1795428000.9", "1795428000123", "1795428000123456", "1795428000123456789",
		"2026-11-23T10:00:00Z", "2026-11-23t10:00:00z", "2026-11-23 10:00:00", "2026-11-23 11:00:00.123+01:00", "2026-11-23 11:00:00,123 +0100", "2026-11-23 10:00+00",
		"2026/11/23 10:00", "23.11.2026 10:00", "23.11.2026, 10:00:00", "23/11/2026 10:00", "11/23/2026 10:00:00 AM", "11/23/2026 10:00",
		"23 Nov 2026 10:00:00", "Nov 23, 2026 @ 10:00:00.000", "Mon, 23 Nov 2026 10:00:00 GMT", "23/Nov/2026:10:00:00 +0000", "23-November-2026 10:00",
		"2026-11-23 10:00:00 UTC", "2026-11-23T10:00:00.000000000Z", "20261123T100000Z", "2026-11-23T11:00:00+01:00[Europe/Berlin]", "2026-11-23 11:00:00 +0100 CET",
		"Mon Nov 23 10:00:00 UTC 2026", "Nov 23 10:00:00 2026", "Mon Nov 23 2026 10:00:00 GMT+0000 (Coordinated Universal Time)",
		"11/23/2026, 10:00:00\u202fAM", "23/11/2026 10:00 a.\u00a0m.", "1.795428000000000000e+09", "1,795428000123E+12",
	} {
		f(text, "")
	}
	f("46349.4166666667", "excel")
	f("46349,41667", "excel")
	f("20261123100000", "ymd")
	f("202611231000", "ymd")
	f("23.11.26 10:00", "dmy")
	f("11/23/26 10:00", "mdy")
	f("1795428000", "s")
	wantRows(t, "time;node;value\n1,79543E+12;a;1\n", Options{}, "rejected 2")
	wantRows(t, "time,node,value\n1795428000,a,1\nNov 23 10:00:00,a,1\n", Options{TimeFormat: "mdy"}, "rejected 2", "rejected 3")
	wantRows(t, "time,node,value\n100,a,1\n-5.5,a,1\n", Options{TimeFormat: "s"}, "100 a 1", "-6 a 1")

	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip(err)
	}
	wantRows(t, "time;node;value\n23.11.2026 11:00;a;1\n2026-11-23 11:00:00 CET;a;2\n2026-11-23 10:00Z;a;3\n", Options{Location: berlin}, "1795428000 a 1", "1795428000 a 2", "1795428000 a 3")
	// In Berlin, 2:30 occurs twice on 25 October, and not at all on 29 March.
	wantRows(t, "time,node,value\n2026-10-25 01:30,a,1\n2026-10-25 02:30,a,1\n2026-10-25 02:30:00 CEST,a,1\n2026-10-25 02:30:00 CET,a,1\n2026-03-29 02:30,a,1\n",
		Options{Location: berlin}, "1792884600 a 1", "rejected 3", "1792888200 a 1", "1792891800 a 1", "rejected 6")
}

// One unambiguous row decides the format for all others, wherever it is in the sample.
func TestRead_OneRowDisambiguatesDateOrder(t *testing.T) {
	wantRows(t, "time,node,value\n03/04/2026,a,1\n13/04/2026,a,1\n", Options{}, "1775174400 a 1", "1776038400 a 1")
	wantRows(t, "time,node,value\n03/04/2026,a,1\n04/13/2026,a,1\n", Options{}, "1772582400 a 1", "1776038400 a 1")
	wantRows(t, "time;node;value\n1795428000;a;1.234\n1795428000;a;1.234,5\n", Options{}, "1795428000 a 1234", "1795428000 a 1234.5")
}

// setLocalZoneToBerlin sets time.Local for the duration of the test.
func setLocalZoneToBerlin(t *testing.T) {
	t.Helper()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip(err)
	}
	here := time.Local
	t.Cleanup(func() { time.Local = here })
	time.Local = berlin
}

func TestRead_HeaderZoneIsAppliedOrFails(t *testing.T) {
	setLocalZoneToBerlin(t)
	for header, clock := range map[string]string{
		"Time (UTC+2)": "12:00", "time [-05:00]": "05:00", "Time (Asia/Tokyo)": "19:00", "utcTime": "10:00", "UTC time": "10:00", "Zeit (GMT-1)": "09:00",
		"Time (CET)": "11:00", "Time (local)": "11:00", "Time (+02)": "12:00", "Time UTC\u22125": "05:00", "Est. Time": "11:00", "UTCTime": "10:00", "Date (Event Time)": "11:00",
		"(PDH-CSV 4.0) (Pacific Standard Time)(480)": "02:00",
	} {
		wantRows(t, header+",value\n2026-11-23 "+clock+",1\n", Options{Node: "a"}, "1795428000 a 1")
	}
	wantRows(t, "time,node,value\nUTC+2,,\n2026-11-23 12:00,a,1\n2026-11-23 19:00 Asia/Tokyo,a,2\n", Options{}, "1795428000 a 1", "1795428000 a 2")
	for _, header := range []string{"Time (CST)", "time_pst", "Time (UTC+5.5)", "Time (Pacific Time)"} {
		wantError(t, header+",node,value\n2026-11-23 10:00,a,1\n", Options{}, "--tz")
		wantRows(t, header+",node,value\n2026-11-23 10:00,a,1\n", Options{Location: time.UTC}, "1795428000 a 1")
		wantRows(t, header+",node,value\n2026-11-23 10:00Z,a,1\n", Options{}, "1795428000 a 1")
	}

	const zones = "time,node,value,timezone\n2026-11-23 11:00,a,1,Europe/Berlin\n2026-11-23 19:00,a,2,Asia/Tokyo\n"
	wantError(t, zones, Options{}, "--time-column time,timezone")
	wantRows(t, zones, Options{TimeColumn: "time,timezone"}, "1795428000 a 1", "1795428000 a 2")
	wantError(t, "2026-11-23 12:00:00 +0200 1\n", Options{Node: "a", TimeColumn: "1,2", ValueColumn: "4"}, "--time-column 1,2,3")
	wantError(t, "2026-11-23 11:00:00 PM 1\n", Options{Node: "a", TimeColumn: "1,2"}, "--time-column 1,2,3")
	wantRows(t, "2026-11-23 12:00:00 +0200 1\n", Options{Node: "a", TimeColumn: "1,2,3"}, "1795428000 a 1")
}

func TestRead_ZoneInColumnName(t *testing.T) {
	setLocalZoneToBerlin(t)
	f := func(header, clock string, loc *time.Location) {
		t.Helper()
		wantRows(t, header+",node,value\n2026-11-23,"+clock+",a,1\n", Options{Location: loc}, "1795428000 a 1")
	}
	f("date,time", "11:00", time.Local)
	f("date,time_utc", "10:00", time.Local)
	f("Date,Time (UTC+2)", "12:00", time.Local)
	f("Date (GMT),time", "10:00", time.Local)
	f("date,time_utc", "11:00", time.FixedZone("", 3600)) // --tz overrides the zone in the header
}

// 24:00 of 22 November is 1795392000 in UTC, however the date and the zone are written.
func TestRead_EndOfTheDay(t *testing.T) {
	f := func(text, format string) {
		t.Helper()
		wantRows(t, "time;node;value\n"+text+";a;1\n", Options{TimeFormat: format}, "1795392000 a 1")
	}
	for _, text := range []string{
		"2026-11-22T24:00", "2026-11-22 24:00:00", "2026-11-22 24:00:00.000", "2026-11-22T24:00:00Z", "2026-11-22 24:00+00:00",
		"22.11.2026 24:00", "22/11/2026 24:00", "11/22/2026 24:00", "Nov 22, 2026 24:00:00", "20261122T240000Z",
	} {
		f(text, "")
	}
	f("202611222400", "ymd")
	f("22.11.26 24:00", "dmy")
	wantRows(t, "time,node,value\n2026-11-22 24:00+01:00,a,1\n2026-12-31 24:00,a,2\n2026-11-31 24:00,a,3\n9999-12-31 24:00,a,4\n",
		Options{}, "1795388400 a 1", "1798761600 a 2", "rejected 4", "rejected 5")
	wantRows(t, "Date,Time,node,value\n2026-11-22,24:00,a,1\n2026-11-23,01:00,a,2\n", Options{}, "1795392000 a 1", "1795395600 a 2")
	wantError(t, "time,node,value\n03/04/2026 24:00,a,1\n", Options{}, "could be 3 April 2026 or 4 March 2026")
	wantError(t, "time,node,value\n202611222400,a,1\n", Options{}, "use --time-format ymd")

	const padded = "Datum;Uhrzeit;Wert\n22.11.2026 00:00;23:00;1\n22.11.2026 00:00;24:00;2\n"
	wantError(t, padded, Options{Node: "a"}, "time of day: use --time-column Datum,Uhrzeit")
	wantRows(t, padded, Options{Node: "a", TimeColumn: "Datum,Uhrzeit"}, "1795388400 a 1", "1795392000 a 2")
}

func TestRead_EndOfTheDayWhenTheClocksChange(t *testing.T) {
	f := func(zone, text, want string) {
		t.Helper()
		loc, err := time.LoadLocation(zone)
		if err != nil {
			t.Skip(err)
		}
		end, err := time.Parse(time.DateTime, want)
		if err != nil {
			t.Fatal(err)
		}
		wantRows(t, "time,node,value\n"+text+",a,1\n", Options{Location: loc}, fmt.Sprint(end.Unix(), " a 1"))
	}
	f("Europe/Berlin", "2026-03-29 24:00", "2026-03-29 22:00:00")     // a day of 23 hours
	f("Europe/Berlin", "2026-10-25 24:00 CET", "2026-10-25 23:00:00") // a day of 25 hours
	f("America/Havana", "2024-03-09 24:00", "2024-03-10 05:00:00")    // 00:00 is skipped
	f("America/Havana", "2024-11-02 24:00", "2024-11-03 04:00:00")    // 00:00 is repeated
	f("America/Santiago", "2024-04-06 24:00", "2024-04-07 04:00:00")  // 23:59 is repeated
}

func TestParseTime_BlamesAnInvalidClock(t *testing.T) {
	for _, text := range []string{
		"2026-11-22 24:01", "2026-11-22 24:00:01", "2026-11-22 24:00:00.5", "2026-11-22 25:00", "2026-11-22 10:61", "2026-11-22 10:00:61", "202611222500",
	} {
		p := timeParser{format: "ymd", loc: time.UTC}
		if unix, err := p.parseTime(text); err == nil || !strings.Contains(err.Error(), "not a valid time of day") {
			t.Errorf("parseTime(%q) = %d, %v; want an error about the time of day", text, unix, err)
		}
	}
}

func TestRead_SameTimeTextUnderAnotherHeader(t *testing.T) {
	const row = "2026-11-23 10:00,a,1\n"
	for _, comment := range []string{"", "# moved\n"} {
		text := "Time (UTC),host,value\n" + row + row + "Time (UTC+1),host,value\n" + comment + row
		got, _, err := readAll(strings.NewReader(text), Options{})
		if want := []string{"1795428000 a 1", "1795428000 a 1", "1795424400 a 1"}; err != nil || !slices.Equal(got, want) {
			t.Errorf("rows of %q = %q, %v; want %q", text, got, err, want)
		}
	}
}
