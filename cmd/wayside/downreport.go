package main

import (
	"wayside/cmd/wayside/internal/units"
	"wayside/edge/admin"
	"wayside/uplink"
	"wayside/uplink/api"
)

func describeDownlink(d *api.DownlinkStatus) string {
	text := string(d.State) + ", " + units.Count(int(d.Received), "message") + " received since the start"
	if d.RetrySeconds > 0 {
		text += ", next try in " + units.Seconds(d.RetrySeconds)
	}
	if d.DeadLetters > 0 {
		text += ", " + units.Count(int(d.DeadLetters), "message") + " dead-lettered (latest: " + d.DeadLetterReason + ")"
	}
	if d.Own > 0 {
		text += ", " + units.Count(int(d.Own), "message") + " of this device skipped"
	}
	if d.WithoutSchema > 0 {
		text += ", " + units.Count(int(d.WithoutSchema), "message") + " stored without a schema"
	}
	if d.Reason != "" {
		text += ": " + d.Reason
	}
	return text
}

// downFamily is one metric of downlinks.
type downFamily struct {
	*admin.Family
	value func(*api.DownlinkStatus) float64
}

func downFamilies() []downFamily {
	family := func(name, help string, counts bool, value func(*api.DownlinkStatus) float64) downFamily {
		return downFamily{&admin.Family{Name: name, Help: help, Counts: counts, Labels: []string{"from", "remote_cluster", "topic"}}, value}
	}
	return []downFamily{
		family("wayside_downlink_connected", "1 while the cloud topic is being read.", false, func(d *api.DownlinkStatus) float64 { return truth(d.State == api.Connected) }),
		family("wayside_downlink_received_total", "Messages from the cloud stored here.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Received) }),
		family("wayside_downlink_received_bytes_total", "Bytes of them.", true, func(d *api.DownlinkStatus) float64 { return float64(d.ReceivedBytes) }),
		family("wayside_downlink_duplicates_total", "Messages that came again and were here already.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Duplicates) }),
		family("wayside_downlink_own_total", "Messages that this edge had sent up, not taken down.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Own) }),
		family("wayside_downlink_dead_letters_total", "Cloud messages and invalid cloud entries that were dead-lettered.", true, func(d *api.DownlinkStatus) float64 { return float64(d.DeadLetters) }),
		family("wayside_downlink_without_schema_total", "Messages stored without their schema version, which the cloud does not have.", true, func(d *api.DownlinkStatus) float64 { return float64(d.WithoutSchema) }),
		family("wayside_downlink_reconnects_total", "Consumers that ended and were opened again.", true, func(d *api.DownlinkStatus) float64 { return float64(d.Reconnects) }),
	}
}

func collectDown(to *admin.Scrape, families []downFamily, st *uplink.Status) {
	for i := range st.Downlinks[:min(len(st.Downlinks), maxUplinkTopics)] {
		d := &st.Downlinks[i]
		for _, f := range families {
			to.Put(f.Family, f.value(d), d.From, st.Cluster, d.To)
		}
	}
}
