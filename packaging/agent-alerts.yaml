# Prometheus rules for hosts that run `quorate agent`.
groups:
  - name: quorate-agents
    rules:
      # The labels host, host_group, host_state and host_drained come from /prometheus/hosts.
      - alert: QuorateHostDown
        expr: count by (host_group, host, host_state) (up{host_state=~'failed|stopped',host_drained='false'})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The agent of {{ $labels.host }} has {{ $labels.host_state }}, so the host's instances are withdrawn. See `quorate host list`.
      - alert: QuorateAgentDown
        expr: up{job='quorate-agent',host_state!~'left|revoked',host_drained!='true'} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The agent is down, so its host has no lookups and no registered instances.
      - alert: QuorateAgentUnhealthy
        expr: quorate_services_healthy{job='quorate-agent'} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The agent serves stale instances, or none. Its /health gives the reason.
      - alert: QuorateAgentProblems
        expr: quorate_agent_problems{job='quorate-agent'} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The agent has {{ $labels.kind }} problems. `quorate status` on its host gives the causes and remedies.
      - alert: QuorateAgentNotRegistered
        expr: quorate_agent_instances{job='quorate-agent',state='pending'} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Instances of this host are not registered. The agent's log gives the reason.
      - alert: QuorateAgentLosingLeases
        expr: increase(quorate_agent_renewals_total{job='quorate-agent',result='lost'}[1h]) > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: This host's instances keep expiring. Check its network, or raise their TTL.
      - alert: QuorateAgentSkippingKeys
        expr: quorate_services_skipped_keys{job='quorate-agent'} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The agent lacks the memory for all instances.
