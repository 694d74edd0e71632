package quorate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"
)

const (
	readyWithin        = 800 * time.Millisecond // Kubernetes gives a probe one second.
	probeClientTimeout = 5 * time.Second
)

// Health is what [App.Health] has found.
type Health struct {
	// Alive is false if the process should be restarted: the app does not run, has failed, or has more than
	// 32 handlers that still run after their time limits. An outage or a long job leaves it true.
	Alive bool
	// Ready means that the app is alive, has set up its topics, reaches the cluster, and is not stopping.
	Ready bool
	// Reason says why the app is not ready.
	Reason string
}

// Health says whether the app is alive and ready. It waits up to 0.8 s for the cluster.
func (a *App) Health(ctx context.Context) Health {
	if a != nil {
		if run := a.run.Load(); run != nil {
			return run.health(ctx)
		}
	}
	return Health{Reason: "the app is not running"}
}

func (r *appRun) health(ctx context.Context) Health {
	if reason := r.whyNotAlive(); reason != "" {
		return Health{Reason: reason}
	}
	reason := r.whyNotReady(ctx)
	return Health{Alive: true, Ready: reason == "", Reason: reason}
}

func (r *appRun) whyNotAlive() string {
	if r.failure.Load() != nil {
		return "the app has failed"
	}
	if count := r.slots.overrunCount.Load(); count > overrunsMax {
		return fmt.Sprintf("%d handlers are still running past their time limits", count)
	}
	return ""
}

func (r *appRun) whyNotReady(ctx context.Context) string {
	if r.ctx.Err() != nil {
		return "the app is stopping"
	}
	if fault := r.setUpFault.Load(); fault != nil {
		return *fault
	}
	ctx, cancel := context.WithTimeout(ctx, readyWithin)
	defer cancel()
	_, err := r.client.send(ctx, &request{words: []string{"QINFO", r.workers[0].topic}, lane: leaseLane})
	if err != nil && codeOf(err) != "NOPERM" {
		return "the cluster is not responding: " + detail(err)
	}
	return ""
}

func (r *appRun) serveProbes(address string) (stop func(), _ error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, invalid(`cannot listen on the HealthAddress %q: %w; give a free one such as ":8080"`, address, err)
	}
	server := &http.Server{
		Handler:      http.HandlerFunc(r.answerProbe),
		ReadTimeout:  probeClientTimeout,
		WriteTimeout: probeClientTimeout,
		ErrorLog:     slog.NewLogLogger(r.client.log().Handler(), slog.LevelWarn),
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := server.Serve(listener); err != http.ErrServerClosed {
			r.stop(fmt.Errorf("quorate: cannot serve probes on %q: %w", address, err))
		}
	}()
	return func() {
		server.Close()
		<-ended
	}, nil
}

func (r *appRun) answerProbe(reply http.ResponseWriter, probe *http.Request) {
	var reason string
	switch {
	case probe.Method != http.MethodGet && probe.Method != http.MethodHead && probe.Method != http.MethodOptions:
		reply.Header().Set("Allow", "GET, HEAD, OPTIONS")
		http.Error(reply, "use GET or HEAD", http.StatusMethodNotAllowed)
		return
	case probe.URL.Path == "/livez":
		reason = r.whyNotAlive()
	case probe.URL.Path == "/readyz":
		reason = r.health(r.ctx).Reason // The probe's own context ends if its client closes only its output.
	default:
		http.Error(reply, "use /livez or /readyz", http.StatusNotFound)
		return
	}
	reply.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if reason != "" {
		reply.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprintln(reply, cmp.Or(reason, "ok"))
}
