package auth

import (
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/storage"
)

var loginTime = time.Unix(1_800_000_000, 0)

func tokensWith(secrets ...string) (list []storage.Token) {
	for _, secret := range secrets {
		list = append(list, storage.Token{Name: "t", Role: tokens.RoleRead, Secrets: []storage.Secret{{Hash: tokens.Hash(secret)}}})
	}
	return list
}

func TestSession_OpensOnlyWithItsTokenIssuerAndTime(t *testing.T) {
	secret := tokens.New()
	list := tokensWith(tokens.New(), secret)
	s := NewSession(secret, ByMember, loginTime)

	f := func(desc string, s Session, list []storage.Token, by Issuer, age time.Duration, want string) {
		t.Helper()
		if got := s.open(list, by, loginTime.Add(age)); got != want {
			t.Errorf("open %s = %q, want %q", desc, got, want)
		}
	}
	f("at its last second", s, list, ByMember, SessionLifetime-time.Second, secret)
	f("at its end", s, list, ByMember, SessionLifetime, "")
	f("without its token", s, list[:1], ByMember, 0, "")
	f("as that of a gateway", s, list, ByGateway, 0, "")

	record := slices.Concat(s.decode())
	for i := range record {
		changed := slices.Clone(record)
		changed[i] ^= 1
		f("with a changed byte", Session(base64.RawURLEncoding.EncodeToString(changed)), list, ByMember, 0, "")
	}

	hash := tokens.Hash(secret)
	if text := string(s) + string(record); strings.Contains(text, secret[4:12]) || strings.Contains(text, string(hash[:8])) {
		t.Errorf("the session %q reveals its secret or that hash", s)
	}
}

// Members and gateways of different releases must open each other's sessions.
func TestSession_HasAFixedFormat(t *testing.T) {
	const s Session = "AAAAAGtLI4DYil8yzY3tH5ZBSfzkBO_2MYR_Ur_0hPxGfwh4zmpmt8n_pQXBNY6QRd8"
	if got := s.open(tokensWith("s3cret"), ByGateway, loginTime); got != "s3cret" {
		t.Errorf("open = %q, want s3cret; a new session is %s", got, NewSession("s3cret", ByGateway, loginTime))
	}
}

// A backup has the hash of each secret, and so the key of its sessions.
func TestFindCaller_RejectsASessionMadeFromTheHashAlone(t *testing.T) {
	list := tokensWith("s3cret", "")
	hash := list[0].Secrets[0].Hash
	id := secretID(hash)

	header := binary.BigEndian.AppendUint64(nil, uint64(time.Now().Add(time.Hour).Unix()))
	header = append(header, id[:]...)

	a := New(Config{Node: new(fakeMember)})
	for content, want := range map[string]bool{"s3cret": true, string(hash[:]): false, "": false} {
		sealed := sessionCipher(hash, ByMember).Seal(nil, nil, []byte(content), header)
		s := Session(base64.RawURLEncoding.EncodeToString(slices.Concat(header, sealed)))
		if c := a.findCaller(list, proof{session: s, issuer: ByMember}); (c != nil) != want {
			t.Errorf("findCaller for a session that contains %q = %v, want a caller: %v", content, c, want)
		}
	}
}

func FuzzCookie(f *testing.F) {
	list := tokensWith("s3cret")
	f.Add(Cookie{NewSession("s3cret", ByMember, loginTime), "a.b; ü"}.String())
	f.Add("AAAA.")

	f.Fuzz(func(t *testing.T, value string) {
		read := func(value string) Cookie {
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.Header.Set("Cookie", "c="+value)
			return ReadCookie(r, "c")
		}

		c := read(value)
		secret := c.Session.open(list, ByMember, loginTime)
		if secret != "" && (secret != "s3cret" || read(c.String()) != c) {
			t.Errorf("the cookie %q has the secret %q, and is written as %q", value, secret, c)
		}
	})
}
