package main

import (
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

const installPage = "../../docs/install.md"

// newUser is a shell with its own settings of Git and Go, and an empty module cache.
type newUser struct {
	t   *testing.T
	env []string
}

func startNewUser(t *testing.T) newUser {
	home := t.TempDir()
	u := newUser{t, os.Environ()}
	setting := func(name string) string { return strings.TrimSpace(u.run(".", "go env "+name)) }

	// The modules that this build has downloaded serve as the first proxy. The build cache is shared too.
	downloads := url.URL{Scheme: "file", Path: filepath.Join(setting("GOMODCACHE"), "cache", "download")}
	u.env = append(u.env,
		"GIT_CONFIG_GLOBAL="+filepath.Join(home, "gitconfig"), "GIT_CONFIG_NOSYSTEM=1", "GIT_ALLOW_PROTOCOL=file",
		"GOENV="+filepath.Join(home, "goenv"), "GOPRIVATE=", "GONOPROXY=", "GOSUMDB=off", "GOWORK=off",
		"GOPROXY="+downloads.String()+","+setting("GOPROXY"),
		"GOCACHE="+setting("GOCACHE"),
		"GOFLAGS="+setting("GOFLAGS")+" -trimpath -modcacherw -ldflags=-w",
		"GOMODCACHE="+filepath.Join(home, "mod"),
		"GOBIN="+filepath.Join(home, "bin"),
		"PATH="+strings.Join([]string{filepath.Join(home, "bin"), filepath.Join(setting("GOROOT"), "bin"), os.Getenv("PATH")}, ":"),
	)
	return u
}

// run runs a script in dir, and returns its stdout.
func (u newUser) run(dir, script string) string {
	u.t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(u.t.Context(), "sh", "-ec", script)
	cmd.Dir = dir
	cmd.Env = u.env
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		u.t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return string(out)
}

// publishWorkingTree commits the files of this checkout to a new repository, and returns its URL.
func (u newUser) publishWorkingTree() string {
	dir := u.t.TempDir()
	u.env = append(slices.Clip(u.env), "GIT_DIR="+dir, "GIT_WORK_TREE=.")
	u.run("../..", `git init -q; git add -A; git -c user.name=test -c user.email=test@example.com commit -qm test; git config --unset core.worktree`)
	return (&url.URL{Scheme: "file", Path: dir}).String()
}

// checkModule runs a script and then the first Go program of a page in a new module, and returns the module's go.mod.
func (u newUser) checkModule(script, page string) string {
	u.t.Helper()
	blocks := blocksOf(u.t, page)
	i := slices.IndexFunc(blocks, func(b block) bool { return b.language == "go" })

	dir := u.t.TempDir()
	check(u.t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(blocks[i].text()), 0o600))
	u.run(dir, "go mod init example\n"+script)
	if got, want := u.run(dir, "go run ."), blocks[i+1].text(); got != want {
		u.t.Errorf("the program of %s prints\n%s\nwant\n%s", page, got, want)
	}
	return u.run(dir, "cat go.mod")
}

// The test follows the page outside the checkout, with a repository on disk in place of the user's URL.
func TestDocs_InstallFromAGitURL(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("no git command")
	}

	u := startNewUser(t)
	adapt := strings.NewReplacer("https://git.example.com/team/dmt", u.publishWorkingTree(), "dmt demo", `"$GOBIN"/dmt demo --duration 8s --nodes 300`)
	var scripts []string
	for _, b := range blocksOf(t, installPage) {
		if b.language == "sh" {
			scripts = append(scripts, adapt.Replace(b.text()))
		}
	}
	if len(scripts) != 4 {
		t.Fatalf("%s has %d scripts, want those for the settings, the command, the client and the sketch", installPage, len(scripts))
	}

	if out := u.run(t.TempDir(), scripts[0]+scripts[1]); !strings.HasSuffix(out, "verdict: ok\n") {
		t.Errorf("the installed demo prints\n%s\nwant a good verdict", out)
	}
	u.checkModule(scripts[2], goGuide)

	if goMod := u.checkModule(scripts[3], installPage); strings.Count(goMod, " v") != 1 {
		t.Errorf("a program with only the sketch has the go.mod\n%s\nwant one requirement", goMod)
	}
}
