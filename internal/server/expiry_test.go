package server

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestDescribeChainExpiry_Thresholds(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Unix(1e9, 0)
	type validity struct{ lifetime, left time.Duration }
	f := func(want string, validities ...validity) {
		t.Helper()
		var chain []*x509.Certificate
		for i, v := range validities {
			chain = append(chain, &x509.Certificate{Subject: pkix.Name{CommonName: fmt.Sprint(i)}, NotBefore: now.Add(v.left - v.lifetime), NotAfter: now.Add(v.left)})
		}
		if got := describeChainExpiry(chain, now); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("describeChainExpiry(%v) = %q, want %q", validities, got, want)
		}
	}
	fresh, root := validity{365 * day, 300 * day}, validity{3650 * day, 3000 * day}
	f("", validity{365 * day, 15 * day}, root)
	f("certificate that expires", validity{365 * day, 14 * day}, root)
	f("", validity{day, 8 * time.Hour}, root)
	f("certificate that expires", validity{day, 4 * time.Hour}, root)
	f("certificate that expired", validity{day, -time.Hour}, root)
	f("", fresh, validity{3650 * day, 31 * day})
	f(`CA "1" expires`, fresh, validity{30 * day, 30 * day}, root)
	f(`CA "2" expires`, fresh, validity{90 * day, 20 * day}, validity{3650 * day, 19 * day})
	f("", validity{day, day}, validity{3650 * day, 20 * day}) // no alarm, because the CA expires after this leaf
	f(`CA "1" expires`, validity{day, day}, validity{3650 * day, 14 * day})
}
