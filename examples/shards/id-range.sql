-- Confines the job ids of shard n to the range from n * 10^12 to (n + 1) * 10^12 - 1.
create or replace function set_job_id_range(shard int) returns void language plpgsql as $$
declare
  ids regclass := pg_get_serial_sequence('public.queue_jobs', 'id');
  size constant bigint := 1000000000000;
  low bigint := shard * size;
  high bigint := low + size - 1;
  used bigint;
begin
  -- Higher ids would not fit a JavaScript number.
  if (shard between 1 and 9006) is not true then
    raise 'The shard number must be from 1 to 9006, got %.', shard;
  end if;
  if exists (select from pg_sequence where seqrelid = ids and seqmin = low and seqmax = high) then
    return;
  end if;
  -- Locks the sequence, so that no id is issued between reading and moving it.
  execute format('alter sequence %s no cycle', ids);
  execute format('select last_value from %s', ids) into used;
  if used >= size and used not between low and high then
    raise 'This database has the job ids of shard %, not of shard %.', used / size, shard;
  end if;
  perform setval(ids, greatest(used, low));
  execute format('alter sequence %s minvalue %s maxvalue %s start %s', ids, low, high, low);
end $$;
