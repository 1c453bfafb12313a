-- read_output
select null::text as output
from (select generate_series(1, 1000000000000000) where (select false)) as nothing
union all
select *
from (
  with of_job as materialized (
    select lease_version,
    number,
    chunks_from,
    chunk_count,
    is_cut,
    chunks,
    log,
    least(chunk_count, min(chunks_from) over later - chunks_from) as kept
    from {output}
    where job_id = $id::bigint
    and job_created_at = coalesce(
      (select created_at from {jobs} where id = $id::bigint limit 1),
      (select max(job_created_at) from {output} where job_id = $id::bigint)
    ) window later as (order by lease_version desc, number desc rows between unbounded preceding and 1 preceding)
  ),
  counted as (
    select chunks_from,
    chunks,
    kept,
    sum(octet_length(chunks) - 1) filter (where kept = chunk_count) over earlier as bytes_before
    from of_job
    where chunks_from is not null
    and kept > 0 window earlier as (order by chunks_from rows between unbounded preceding and 1 preceding)
  )
  select json_build_object(
    'count',
    (select coalesce(sum(kept), 0) from counted),
    'isCut',
    (select is_cut from of_job where chunks_from is not null order by lease_version desc, number desc limit 1) is true,
    'rows',
    array(
      select json_build_array(chunks, kept)
      from counted
      where coalesce(bytes_before, 0) < $bytes::int
      order by chunks_from
    ),
    'logs',
    array(select log from of_job where log is not null order by lease_version, number)
  )::text as output
) as uncompiled
limit 1000000
