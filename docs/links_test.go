// Package docs_test checks the documentation.
package docs_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	linkPattern    = regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`) // relative links only
	headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)
	nonAnchorChars = regexp.MustCompile(`[^a-z0-9_ -]`)
)

func hasAnchor(page, anchor string) bool {
	for _, m := range headingPattern.FindAllStringSubmatch(page, -1) {
		heading := nonAnchorChars.ReplaceAllString(strings.ToLower(m[1]), "")
		if strings.ReplaceAll(heading, " ", "-") == anchor {
			return true
		}
	}

	return false
}

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	return string(data)
}

func pages() []string {
	here, _ := filepath.Glob("*.md")
	below, _ := filepath.Glob("*/*.md")
	return append(here, below...)
}

func TestLinksResolve(t *testing.T) {
	outside, _ := filepath.Glob("../*.md")
	outside = append(outside, "../scripts/README.md")

	for _, page := range append(pages(), outside...) {
		for _, m := range linkPattern.FindAllStringSubmatch(read(t, page), -1) {
			target := page
			anchor := m[2]
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(page), m[1])
			}

			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: broken link: %v", page, err)
			} else if anchor != "" && !hasAnchor(read(t, target), anchor) {
				t.Errorf("%s: %s has no heading #%s", page, target, anchor)
			}
		}
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	index := read(t, "README.md")
	for _, page := range pages() {
		if page != "README.md" && !strings.Contains(index, "]("+page+")") {
			t.Errorf("README.md does not link to %s", page)
		}
	}
}
