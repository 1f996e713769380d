package datafile

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// hourlyFile has a row for each hour of two days from 2026-11-23, whose value is its hour. The layout of a row may use
// the day as %[1]d, the hour as %[2]d, the next hour as %[3]d, and the hour on a clock of twelve as %[4]s.
func hourlyFile(header, layout string) string {
	text := header + "\n"
	for i := range 48 {
		hour := i % 24
		twelve := fmt.Sprint((hour+11)%12+1, []string{" AM", " PM"}[hour/12])
		text += fmt.Sprintf(layout+"\n", 23+i/24, hour, hour+1, twelve)
	}
	return text
}

// hourlyRows are the rows of an hourlyFile with the given seconds for each hour.
func hourlyRows(secondsPerHour int) (rows []string) {
	for i := range 48 {
		rows = append(rows, fmt.Sprintf("%d n %d", 1795392000+i/24*86400+i%24*secondsPerHour, i%24))
	}
	return rows
}

func TestRead_NamesALostTimeOfDay(t *testing.T) {
	f := func(header, layout, timeColumn, pair string) {
		t.Helper()
		text, o := hourlyFile(header, layout), Options{Node: "n", ValueColumn: "Usage", TimeColumn: timeColumn}

		if timeColumn == "" {
			wantError(t, text, o, "use --time-column "+pair+", or --time-column ")
		} else {
			wantRows(t, text, o, hourlyRows(0)...)
			wantWarning(t, text, o, "puts all values of a day at midnight")
		}

		o.TimeColumn = strings.Trim(pair, "'")
		wantRows(t, text, o, hourlyRows(3600)...)
		wantWarning(t, text, o, "")
	}
	f("Date,Hour,Usage", "2026-11-%[1]d,%[2]d,%[2]d", "", "Date,Hour")
	f("Date,Hour,Usage", "2026-11-%[1]d,%[2]d,%[2]d", "Date", "Date,Hour")
	f("Date,start_hr,Usage", "2026-11-%[1]d,%[2]d,%[2]d", "", "Date,start_hr")
	f("hr,Usage,dteday", "%02[2]d,%[2]d,11/%[1]d/2026", "", "dteday,hr")
	f("Dia;Periodo;Usage", "%[1]d.11.2026;%[2]d,0;%[2]d", "", "Dia,Periodo")
	f("Date,Usage,Slot", "2026-11-%[1]d,%[2]d,%[4]s", "Date", "Date,Slot")
	f("Date,Hour,Usage", "2026-11-%[1]d 00:00:00,%[2]d,%[2]d", "", "Date,Hour")
	f("Date,Clock,Usage", "11/%[1]d/2026 12:00:00 AM,%[2]d:00,%[2]d", "", "Date,Clock")
	f("Datum;Uhrzeit;Usage", "%[1]d.11.2026;%02[2]d:00;%[2]d", "Datum", "Datum,Uhrzeit")
	f("Year,Month,Day,Hour,Usage", "2026,11,%[1]d,%[2]d,%[2]d", "Year,Month,Day", "Year,Month,Day,Hour")
	f("date,Began,Usage", "2026-11-%[1]d,2026-11-%[1]d %02[2]d:00,%[2]d", "", "Began")

	const meter = "%[1]d.11.2026;%02[2]d:00;%[1]d.11.2026;%02[2]d:59;%[2]d"
	f("Start date;Start clock;End date;End clock;Usage", meter, "Start date", "'Start date,Start clock'")
	wantError(t, hourlyFile("Start date;Start clock;End date;End clock;Usage", meter), Options{Node: "n"}, "--time-column 'Start date,Start clock'")
	wantWarning(t, hourlyFile("Start date;Start clock;End date;End clock;Usage", meter), Options{Node: "n", TimeColumn: "End date"}, `leaves out the column "End clock"`)
}

func TestRead_SaysIfATimeOfDayMustBeRewritten(t *testing.T) {
	o := Options{Node: "n", ValueColumn: "Usage", TimeColumn: "Date"}
	detected := Options{Node: "n", ValueColumn: "Usage"}
	for header, layout := range map[string]string{
		"Date,Hour ending,Usage": "2026-11-%[1]d,%[3]d,%[2]d",
		"Date,dep_time,Usage":    "2026-11-%[1]d,%[2]d30,%[2]d",
		"Date,Hour,Usage":        "2026-11-%[1]d,%[2]d-%[3]d,%[2]d",
		"Date,HOUROFDAY,Usage":   "2026-11-%[1]d,%[2]d.5,%[2]d",
		"Date,Heure,Usage":       "2026-11-%[1]d,%[2]dh30,%[2]d",
		"Date,HE,Usage":          "2026-11-%[1]d,HE%02[3]d,%[2]d",
		"Date,Clock,Usage":       "2026-11-%[1]d,%02[2]d3000,%[2]d",
		"Date,Period,Usage":      "2026-11-%[1]d 00:00,%02[2]d:00 - %02[3]d:00,%[2]d",
	} {
		wantRows(t, hourlyFile(header, layout), o, hourlyRows(0)...)
		wantError(t, hourlyFile(header, layout), detected, "rewrite the times")
	}
	wantError(t, hourlyFile("Date,Hour,Usage", "2026-11-%[1]dT00:00:00+01:00,%[2]d,%[2]d"), detected, "rewrite the times")
}

func TestRead_DoesNotTakeOtherColumnsForTheTimeOfDay(t *testing.T) {
	o := Options{Node: "n", ValueColumn: "Usage"}
	wantWarning(t, hourlyFile("Date,Hour,Usage", "2026-11-%[1]d %02[2]d:00,%[2]d,%[2]d"), o, "")
	wantWarning(t, hourlyFile("Date,Hour,Usage", "2026-11-%[1]d,0,%[2]d"), o, "")
	wantWarning(t, hourlyFile("Date,Clock,Usage", "2026-11-%[1]d,00:00:00,%[2]d"), Options{Node: "n", TimeColumn: "Date"}, "")
	wantWarning(t, hourlyFile("Date,Day,Usage", "2026-11-%[1]d,%[1]d,%[2]d"), o, "")
	wantWarning(t, hourlyFile("Date,Case,Usage", "2026-11-%[1]d,%[2]d:18-cv-02217,%[2]d"), o, "")
	wantWarning(t, hourlyFile("Date,Updated,Usage", "2026-11-%[1]d,%02[2]d:15:52 3 Sep 2020,%[2]d"), o, "")
	wantWarning(t, hourlyFile("Date,response_time,km_per_hour,Usage", "2026-11-%[1]d,1%02[2]d,%[1]d,%[2]d"), o, "")
	wantWarning(t, hourlyFile("Date,node,Usage", "2026-11-%[1]d,%[2]d,%[2]d"), Options{}, "")
	wantWarning(t, "Date,Store,Usage\n2026-11-23,13,1\n2026-11-23,14,1\n2026-11-23,15,1\n", o, "")
	for _, name := range []string{"Avg HR", "HR", "Max hour", "response_time", "time_ms"} {
		wantWarning(t, "Date,"+name+",Usage\n2026-11-23,1420,1\n2026-11-24,135,1\n", o, "")
	}
	for _, name := range []string{"Avg HR", "24 hr change", "Wait hour", "Sleep hr"} {
		wantWarning(t, "Date,"+name+",Usage\n2026-11-23,14,1\n2026-11-24,13,1\n", o, "")
	}

	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	text := "Date,Retries,Hours,wait_time,response_time,HR,Usage\n"
	for i := range 200 {
		text += fmt.Sprintf("2026-11-%d,%d,%d,%d,%d,%d,1\n", 23+i/50, random.IntN(24), random.IntN(13), random.IntN(20), random.IntN(2000), 50+random.IntN(99))
	}
	wantWarning(t, text, o, "")
}

func TestRead_WholeHours(t *testing.T) {
	o := Options{Node: "n", ValueColumn: "Usage", TimeColumn: "Date,Hour"}
	wantError(t, hourlyFile("Date,Hour,Usage", "2026-11-%[1]d,%[3]d,%[2]d"), o, "count the ends of hours")
	wantRows(t, "Date,Hour,Usage\n2026-11-23,10,1\n2026-11-23,25,2\n2026-11-23,10.5,3\n", o, "1795428000 n 1", "rejected 3", "rejected 4")

	// The 24 below a later header is no hour.
	joined := "Date,Hour,Usage\n2026-11-23,10,1\n2026-11-23,11,2\nDate,Usage,Hour\n2026-11-23,24,10\n2026-11-23,99,11\n"
	wantRows(t, joined, o, "1795428000 n 1", "1795431600 n 2", "1795428000 n 24", "1795431600 n 99")
	wantError(t, joined, Options{Node: "n", ValueColumn: "Usage"}, "--time-column Date,Hour")

	// Where it escapes the check of the sample, the whole hour 24 is still not the clock 24:00.
	wantRows(t, "Date,Hour,Usage\n2026-11-23,10,1\nDate,Usage,Hour\n2026-11-23,2,24\n", o, "1795428000 n 1", "rejected 4")

	// A file with clocks has always rejected these rows.
	wantRows(t, "Date,Hour,Usage\n2026-11-23,10:00,1\n2026-11-23,11,2\n", o, "1795428000 n 1", "rejected 3")

	o.TimeColumn = "Date,Hour,Half,Zone"
	wantRows(t, "Date,Hour,Half,Zone,Usage\n2026-11-23,1,PM,+03:00,1\n", o, "1795428000 n 1")

	// Only a flag makes a number an hour.
	o.TimeColumn = ""
	wantError(t, hourlyFile("Date,Time,Usage", "2026-11-%[1]d,%[2]d,%[2]d"), o, "use --time-column Date,Time or --time-column Date")
}

func TestOpen_RejectsPeriods(t *testing.T) {
	o := Options{Node: "n"}
	wantError(t, hourlyFile("Date,Time,Usage", "2026-11-%[1]d,%02[2]d:00-%02[3]d:00,%[2]d"), o, `"2026-11-23 12:00-13:00" looks like a period`)
	wantError(t, "Time,Usage\n2026-11-23 09:00-10:00,1\n2026-11-23 12:00-12:15,2\n", o, "looks like a period")
	wantRows(t, "Time,Usage\n2026-11-22 22:00-12:00,1\n2026-11-24 00:00+14:00,2\n", o, "1795428000 n 1", "1795428000 n 2")
}

func TestRead_TimeMayBeADuration(t *testing.T) {
	o := Options{Node: "n", ValueColumn: "km"}
	wantRows(t, "Date,km,Time\n2026-11-23 10:00:00,1,21:30\n", o, "1795428000 n 1")

	const days = "Date,km,Time\n2026-11-23,1,21:30\n2026-11-23,2,35:00\n2026-11-23,3,41:10\n"
	wantError(t, days, o, "use --time-column Date or")
	o.TimeColumn = "Date"
	wantRows(t, days, o, "1795392000 n 1", "1795392000 n 2", "1795392000 n 3")
}
