// Package browser drives a headless Chromium, so that tests can check
// mailraft's web pages as users see them and take screenshots for the
// documentation. Call Start to get a Browser, then use Browser.Run and Read to
// run chromedp actions.
//
// The browser can only reach the loopback interface. The package has no
// knowledge of any particular page.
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

// Browser is a running Chromium instance with a single tab.
type Browser struct {
	ctx context.Context

	mu       sync.Mutex
	problems []string // guarded by mu
}

// ErrMissing is returned by Start if Chromium isn't installed.
var ErrMissing = errors.New("chromium is not installed")

// Start launches Chromium, which runs until ctx is canceled.
func Start(ctx context.Context) (*Browser, error) {
	exe, err := findChromium()
	if err != nil {
		return nil, err
	}
	options := append(slices.Clone(chromedp.DefaultExecAllocatorOptions[:]), chromedp.ExecPath(exe), chromedp.ProxyServer("direct://"),
		chromedp.Flag("disable-component-update", true), chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND , EXCLUDE 127.0.0.1"))
	options = append(options, chromedp.IgnoreCertErrors) // tests use self-signed certificates
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium won't run sandboxed as root
	}
	b := &Browser{}
	b.ctx, _ = chromedp.NewContext(ctx, chromedp.WithAllocatorOptions(options...)) // canceled along with ctx
	messages := chromedp.Console(b.ctx)
	go func() {
		for m, err := range messages {
			if err != nil {
				return // the browser has stopped
			}
			b.record(m)
		}
	}()
	return b, b.Run(chromedp.Navigate("about:blank"))
}

func findChromium() (string, error) {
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

// Problems returns the exceptions, errors and warnings logged to the JavaScript
// console since the last call.
func (b *Browser) Problems() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := b.problems
	b.problems = nil
	return list
}

// actionTimeout limits each call to Run or Read, including any time spent
// waiting for an element.
const actionTimeout = 30 * time.Second

// Run runs actions in order, and fails if they take more than 30 seconds in total.
func (b *Browser) Run(actions ...chromedp.Action[chromedp.Void]) error {
	ctx, cancel := context.WithTimeout(b.ctx, actionTimeout)
	defer cancel()
	return chromedp.Do(ctx, actions...)
}

// Read runs action and returns its result, with the same timeout as Browser.Run.
func Read[T any](b *Browser, action chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, actionTimeout)
	defer cancel()
	return chromedp.Run(ctx, action)
}

// Resize sets the viewport size in CSS pixels.
func (b *Browser) Resize(width, height int64) error {
	return b.Run(chromedp.EmulateViewport(width, height))
}

// Overflow returns the number of pixels by which the page is wider than the
// viewport, or 0 if it fits.
func (b *Browser) Overflow() (int, error) {
	return Read(b, chromedp.Evaluate[int](`Math.max(0, document.documentElement.scrollWidth - document.documentElement.clientWidth)`))
}

// Text returns the visible text of all elements matching a CSS selector, joined
// by newlines. It returns "" if nothing matches.
func (b *Browser) Text(selector string) (string, error) {
	return Read(b, chromedp.Evaluate[string](fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.innerText).join("\n")`, selector)))
}

// Screenshot saves a PNG image of the viewport to path.
func (b *Browser) Screenshot(path string) error {
	picture, err := Read(b, chromedp.CaptureScreenshot())
	if err != nil {
		return fmt.Errorf("take a screenshot: %w", err)
	}
	return os.WriteFile(path, picture, 0o644)
}
