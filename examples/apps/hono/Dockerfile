# One image for both: the web server by default, and the worker with the command
# `node_modules/.bin/drizzle-queue worker dist/queue/worker.js`.
FROM node:24-slim AS build
WORKDIR /app
COPY package.json package-lock.json drizzle-queue.tgz ./
RUN npm ci
COPY tsconfig.json ./
COPY src src
RUN npm run build && npm prune --omit=dev

FROM node:24-slim
ENV NODE_ENV=production
WORKDIR /app
COPY --from=build /app/package.json ./
COPY --from=build /app/node_modules node_modules
COPY --from=build /app/dist dist
USER node
EXPOSE 3000
# Run `node` directly: npm or a shell would not forward SIGTERM.
CMD ["node", "dist/server.js"]
