package otlp

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

func pointOf(t *testing.T, o Options, unit string, resource ...string) Point {
	t.Helper()
	m := histogram("m", cumulative, fortyTwo(1))
	m.Unit, m.GetExponentialHistogram().DataPoints[0].Attributes = unit, nil
	m.GetExponentialHistogram().DataPoints[0].StartTimeUnixNano = 1
	points, response := decode(t, request(attrs(resource...), m), o)
	if len(points) != 1 {
		t.Fatalf("Decode(%q) = %d points: %s", resource, len(points), response.Text())
	}
	return points[0]
}

func TestDecode_KeepsResourceLabels(t *testing.T) {
	f := func(want window.Metric, o Options, unit string, resource ...string) {
		t.Helper()
		if got := pointOf(t, o, unit, resource...).Metric; got != want {
			t.Errorf("metric of %q = %s, want %s", resource, got, want)
		}
	}
	f(`m`, Options{}, "", "host.name=a")
	f(`m{__res_job="shop/cart",__res_service_name="cart",__res_unit="s"}`, Options{}, "s", "service.name=cart", "service.namespace=shop", "zone=z")
	f(`m{__res_cloud_zone="z"}`, Options{ResourceLabels: []string{"cloud.zone", "absent"}}, "", "host.name=a", "cloud.zone=z")
	f(window.Metric(`m{__res_unit="�`+strings.Repeat("x", 233)+`...~f89663116b14c709"}`), Options{}, "\x01"+strings.Repeat("x", 300), "host.name=a")
}

func TestCheckResourceLabels_RejectsUnusableNames(t *testing.T) {
	for _, bad := range [][]string{{""}, {"service.name"}, {"a.b", "a_b"}, strings.Fields("a b c d e f g h i j k l m n")} {
		if CheckResourceLabels(bad) == nil {
			t.Errorf("CheckResourceLabels(%q) = nil, want an error", bad)
		}
	}
}

func TestDecode_WholeResourceIdentifiesASenderWithoutID(t *testing.T) {
	blue := pointOf(t, Options{}, "", "service.name=db", "host.name=a", "k8s.namespace.name=blue").Stream
	green := pointOf(t, Options{}, "", "service.name=db", "host.name=a", "k8s.namespace.name=green").Stream
	withID := pointOf(t, Options{}, "", "service.name=db", "host.name=a", "service.instance.id=1").Stream
	if blue.Key == green.Key || blue.LegacyKey != green.LegacyKey || blue.Family != green.Family || withID.BareFamily != blue.Family {
		t.Errorf("identities = %+v, %+v, %+v, want distinct keys in one family", blue, green, withID)
	}
	// Stored checkpoints depend on these hashes, so they must not change.
	if got, want := fmt.Sprintf("%x %x %x %x %x", blue.Key, blue.Sender.ID, blue.Sender.Attributes, blue.Group, blue.Family),
		"c929fca5f32afa24924bef79607852a2 2e9e48a6d69635f6 [1db1d94b 579a3583 86e194b6] 709a97fd d774470ce6a3e76e"; got != want {
		t.Errorf("identity = %s, want %s", got, want)
	}
	if got, want := fmt.Sprintf("%x", blue.LegacyKey), "8335698367b4f7e33f7a10aa53d599fc"; got != want {
		t.Errorf("key of format 1 = %s, want %s", got, want)
	}
}

func TestDecode_OnlyJavaScriptPointsAreInstant(t *testing.T) {
	for resource, want := range map[string]bool{
		"telemetry.sdk.language=nodejs": true, "telemetry.sdk.language=go": false, "telemetry.sdk.language=nodejs url.scheme=http": false,
	} {
		if got := pointOf(t, Options{}, "", strings.Fields("host.name=a "+resource)...).CoarseClock; got != want {
			t.Errorf("Instant with %s = %v, want %v", resource, got, want)
		}
	}
}

func TestDecode_WarnsOfNamesThatCollide(t *testing.T) {
	var log strings.Builder
	o := Options{Collisions: intake.NewCollisions(10, slog.New(slog.NewTextHandler(&log, nil)))}
	send := func(name, key string) {
		p := fortyTwo(1)
		p.Attributes = attrs(key + "=v")
		decode(t, request(attrs("host.name=a"), histogram(name, cumulative, p)), o)
	}
	for range 2 {
		send("a.b", "k.1")
		send("a-b", "k.1")
		send("a.b", "k_1")
	}
	for _, want := range []string{"metric=a_b first=a.b second=a-b\n", "metric=a_b label=k_1 first=k.1 second=k_1\n"} {
		if strings.Count(log.String(), want) != 1 || strings.Count(log.String(), "\n") != 2 {
			t.Errorf("log = %s, want two lines, one with %s", &log, want)
		}
	}
}
