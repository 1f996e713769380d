package tokens

import (
	"strings"
	"testing"
)

func TestCheckFormat_AcceptsOnlyGeneratedSecrets(t *testing.T) {
	secret := New()
	if err := CheckFormat(secret); err != nil {
		t.Errorf("CheckFormat(New()) = %v, want nil", err)
	}

	for desc, text := range map[string]string{
		"a password":        "correct horse",
		"no prefix":         strings.TrimPrefix(secret, secretPrefix),
		"too short":         secret[:len(secret)-1],
		"too long":          secret + "A",
		"not base64":        secret[:len(secret)-1] + "!",
		"with a line break": secret + "\n", // the decoder skips it
	} {
		err := CheckFormat(text)
		if err == nil || strings.Contains(err.Error(), text) {
			t.Errorf("CheckFormat(%s) = %v, want an error that does not quote the text", desc, err)
		}
	}
}
