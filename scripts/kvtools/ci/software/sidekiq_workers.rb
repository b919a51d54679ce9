# Shared by the Sidekiq tests: configures the database, and runs workers during a check.
require "sidekiq"
require "sidekiq/api"
require "tempfile"

WITHIN_SECONDS = 40

def use_database(port, database)
  redis = { url: "redis://127.0.0.1:#{port}/#{database}" }.freeze
  # Otherwise the Redis client prints a deprecation warning for each of Sidekiq's calls.
  Redis.silence_deprecations = true
  Sidekiq.configure_client { |config| config.redis = redis }
  Sidekiq.configure_server do |config|
    config.redis = redis
    # The interval, in seconds, of polling for scheduled jobs.
    config.options[:poll_interval_average] = 0.5
  end
end

# Runs one worker per environment for the duration of the block. Prints their output if the block fails.
def with_workers(program, environments, *options)
  Tempfile.create("sidekiq") do |log|
    command = ["sidekiq", "-r", File.expand_path(program), *options]
    workers = environments.map { |environment| spawn(environment, *command, out: log, err: log) }
    begin
      yield
    rescue StandardError
      puts File.read(log.path)[-3000..] || File.read(log.path)
      raise
    ensure
      workers.each { |worker| Process.kill("TERM", worker) }
      workers.each { |worker| Process.wait(worker) }
    end
  end
end
