// Package browser drives Chromium, so that tests see the pages of mailraft as people do, and documents have current
// pictures of them.
//
// The browser cannot send anything beyond the loopback interface. The package knows nothing about the pages.
package browser

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/chromedp/chromedp"
)

// Browser is a running Chromium with one page.
type Browser struct {
	ctx context.Context

	mu       sync.Mutex
	problems []string // guarded by mu
}

// ErrMissing means that Chromium is not installed.
var ErrMissing = errors.New("chromium is not installed")

// Start runs Chromium until ctx ends.
func Start(ctx context.Context) (*Browser, error) {
	exe, err := findProgram()
	if err != nil {
		return nil, err
	}
	options := append(slices.Clone(chromedp.DefaultExecAllocatorOptions[:]), chromedp.ExecPath(exe), chromedp.ProxyServer("direct://"),
		chromedp.Flag("disable-component-update", true), chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND , EXCLUDE 127.0.0.1"))
	options = append(options, chromedp.IgnoreCertErrors) // tests sign their certificates themselves
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium refuses to run as root with one
	}
	b := &Browser{}
	b.ctx, _ = chromedp.NewContext(ctx, chromedp.WithAllocatorOptions(options...)) // ends with its parent
	messages := chromedp.Console(b.ctx)
	go func() {
		for m, err := range messages {
			if err != nil {
				return // the browser was stopped
			}
			b.record(m)
		}
	}()
	return b, b.Run(chromedp.Navigate("about:blank"))
}

func findProgram() (string, error) {
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", ErrMissing
}

func (b *Browser) record(m chromedp.ConsoleMessage) {
	if m.IsException() || m.Type == "error" || m.Type == "warning" {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.problems = append(b.problems, fmt.Sprintf("%s (%s)", m.Text, m.URL))
	}
}

// Problems returns the errors and warnings in the console of the browser since the last call.
func (b *Browser) Problems() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := b.problems
	b.problems = nil
	return list
}

// actionTime limits the time for one action, such as waiting for an element.
const actionTime = 30 * time.Second

// Run runs actions in the page.
func (b *Browser) Run(actions ...chromedp.Action[chromedp.Void]) error {
	ctx, cancel := context.WithTimeout(b.ctx, actionTime)
	defer cancel()
	return chromedp.Do(ctx, actions...)
}

// Read returns the result of an action.
func Read[T any](b *Browser, action chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, actionTime)
	defer cancel()
	return chromedp.Run(ctx, action)
}

// Resize sets the size of the window in CSS pixels.
func (b *Browser) Resize(width, height int64) error {
	return b.Run(chromedp.EmulateViewport(width, height))
}

// Overflow returns by how many pixels the page is wider than the window.
func (b *Browser) Overflow() (int, error) {
	return Read(b, chromedp.Evaluate[int](`Math.max(0, document.documentElement.scrollWidth - document.documentElement.clientWidth)`))
}

// Text returns the visible text of the elements that a CSS selector finds. It is empty if there are none.
func (b *Browser) Text(selector string) (string, error) {
	return Read(b, chromedp.Evaluate[string](fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.innerText).join("\n")`, selector)))
}

// Screenshot writes a PNG picture of the window.
func (b *Browser) Screenshot(path string) error {
	picture, err := Read(b, chromedp.CaptureScreenshot())
	if err != nil {
		return fmt.Errorf("take a screenshot: %w", err)
	}
	return os.WriteFile(path, picture, 0o644)
}
