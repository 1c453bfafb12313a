# Alerting rules for drizzle-queue: see docs/guide/monitoring.md.
# Times are in seconds. If your exporter appends units to names, add `_seconds` to the gauges.
groups:
  - name: drizzle-queue
    rules:
      # Jobs that wait for a limit or a throttle count as late. Name such queues instead of "imports".
      - alert: JobsAreLate
        expr: max by (messaging_destination_name) (messaging_drizzle_queue_backlog_ready_age{messaging_destination_name!~"imports"}) > 900
        for: 2m
        annotations:
          summary: Jobs in queue {{ $labels.messaging_destination_name }} wait for a worker.

      # Name the same queues here. `for` must outlast their longest throttle or rate window.
      - alert: LimitedQueueHasStopped
        expr: |
          max by (messaging_destination_name) (messaging_drizzle_queue_backlog_ready_age{messaging_destination_name=~"imports"}) > 900
          unless sum by (messaging_destination_name) (increase(messaging_client_consumed_messages_total[15m])) > 0
        for: 1h
        annotations:
          summary: Queue {{ $labels.messaging_destination_name }} has late jobs, and has run none for an hour.

      - alert: SchedulesAreLate
        expr: max(messaging_drizzle_queue_schedule_overdue) > 900
        for: 2m
        annotations:
          summary: A schedule has not enqueued its job.

      # Meanwhile the gauges of the rules above keep their last values, or are missing.
      - alert: QueueIsNotObserved
        expr: |
          max({__name__=~"messaging_drizzle_queue_(backlog|schedule)_staleness"}) > 60
          or absent(messaging_drizzle_queue_backlog_staleness)
        for: 2m
        annotations:
          summary: The queue's tables cannot be read, or no process exports its gauges.

  - name: drizzle-queue-failures
    # The rules below add up whole minutes, so keep this interval.
    interval: 1m
    rules:
      # Unlike increase(), these two count the first value of a new series.
      - record: drizzle_queue:outcomes:per_minute
        expr: |
          sum by (messaging_drizzle_queue_job_name, messaging_drizzle_queue_outcome) (
            messaging_client_consumed_messages_total{messaging_drizzle_queue_outcome=~"done|retry"} offset 1m
              - last_over_time(messaging_client_consumed_messages_total[10m] offset 2m) >= 0
            or messaging_client_consumed_messages_total{messaging_drizzle_queue_outcome=~"done|retry"} offset 1m
          )
      - record: drizzle_queue:outcomes:per_minute
        labels: { messaging_drizzle_queue_outcome: failed }
        expr: |
          sum by (messaging_drizzle_queue_job_name) (
            messaging_drizzle_queue_failed_messages_total offset 1m
              - last_over_time(messaging_drizzle_queue_failed_messages_total[10m] offset 2m) >= 0
            or messaging_drizzle_queue_failed_messages_total offset 1m
          )

      # The retries and failed jobs since a name's last success, and the time of the first of them.
      - record: drizzle_queue:outcomes:since_success
        expr: |
          sum by (messaging_drizzle_queue_job_name, messaging_drizzle_queue_outcome) ({__name__=~"drizzle_queue:outcomes:(since_success|per_minute)"}) > 0
          unless on (messaging_drizzle_queue_job_name) drizzle_queue:outcomes:per_minute{messaging_drizzle_queue_outcome="done"} > 0
      - record: drizzle_queue:failing_since:timestamp
        expr: |
          min by (messaging_drizzle_queue_job_name) (drizzle_queue:failing_since:timestamp or timestamp(drizzle_queue:outcomes:since_success))
          and on (messaging_drizzle_queue_job_name) drizzle_queue:outcomes:since_success

      # Without a success: three failed jobs or 25 retries that span at least five minutes, or
      # 20 failed jobs in any time, unless the last day had over twice as many successes.
      # It ends with the next success, or a day after the last error. Raise 25 if a job has more attempts.
      - alert: AttemptsAreFailing
        expr: |
          max by (messaging_drizzle_queue_job_name) (
            max_over_time(timestamp(drizzle_queue:outcomes:per_minute > 0)[1d:1m])
          ) - drizzle_queue:failing_since:timestamp >= 300
          and on (messaging_drizzle_queue_job_name) (
            drizzle_queue:outcomes:since_success{messaging_drizzle_queue_outcome="failed"} >= 3
            or drizzle_queue:outcomes:since_success{messaging_drizzle_queue_outcome="retry"} >= 25
          )
          or sum by (messaging_drizzle_queue_job_name) (
            drizzle_queue:outcomes:since_success{messaging_drizzle_queue_outcome="failed"} >= 20
            and on (messaging_drizzle_queue_job_name) max_over_time(drizzle_queue:outcomes:per_minute[1d]) > 0
            unless on (messaging_drizzle_queue_job_name)
              sum_over_time(drizzle_queue:outcomes:per_minute{messaging_drizzle_queue_outcome="done"}[1d])
              > on (messaging_drizzle_queue_job_name) 2 * drizzle_queue:outcomes:since_success{messaging_drizzle_queue_outcome="failed"}
          )
        annotations:
          summary: Every recent attempt of {{ $labels.messaging_drizzle_queue_job_name }} has failed.
