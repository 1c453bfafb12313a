# Scales the Deployment "worker" by its jobs, with KEDA. See docs/reference/scaling.md.
#
# Put the queues of your workers into array[…]. The query counts the jobs that run, and the due
# jobs that more workers would start.
#
# - It reads at most 1,000 jobs of each queue and priority, however large the table is. Raise that
#   limit if your workers together have more slots. It also reads past the due jobs of a paused
#   job name, which do not count.
# - If a queue is paused, throttled or limited, only its running jobs count. The target is below
#   `concurrency`, so full workers still grow by a third at a time, until the limit leaves slots free.
# - A queue counts as limited while it has a row in queue_limits, even after you have removed the
#   limit from your code.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: { name: worker }
spec:
  scaleTargetRef: { name: worker }
  minReplicaCount: 1
  maxReplicaCount: 20
  triggers:
    - type: postgresql
      metadata:
        connectionFromEnv: SCALER_DATABASE_URL # a variable of the worker's container
        targetQueryValue: "15" # three quarters of concurrency
        query: |
          select sum(case
            when queue in (select queue from queue_controls where paused_at is not null)
              or exists (select from queue_limits where queue = served.queue)
              or exists (select from queue_limits where limit_key = '' and of_queue = served.queue and held_until > now())
            then greatest(oldest.leased, (
              select count(*) from queue_jobs where lease_until > now() and id = any(array(
                select jsonb_array_elements_text(running)::bigint from queue_limits where queue = served.queue))))
            else oldest.jobs end)::int as slots
          from unnest(array['default', 'mails']) as served (queue)
          cross join lateral (
            select count(*) as jobs, count(*) filter (where lease_until > now()) as leased
            from generate_series(0, 9) as level (priority) cross join lateral (
              select lease_until from queue_jobs
              where queue = served.queue and priority = level.priority
                and finished_at is null and blockers = 0 and available_at <= now()
                and (lease_until > now() or name not in (select paused_job from queue_controls where paused_job is not null))
              order by available_at, id limit 1000
            ) as job
          ) as oldest
