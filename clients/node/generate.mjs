// Writes src/generated from the repository's protos and SQL. They become code, so that a bundler needs no other file.
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import protobuf from "protobufjs";

const PROTOS = ["../../proto/broker.proto", "../java/core/src/main/proto/subset.proto"];
const OUT = "src/generated";

function statements(dialect) {
  const script = readFileSync(`../go/internal/tables/schema/${dialect}.sql`, "utf8");
  return script.split(/\r?\n/).filter((line) => line && !line.startsWith("--"));
}

function write(name, value) {
  writeFileSync(`${OUT}/${name}.ts`, `export const ${name} = ${JSON.stringify(value)};\n`);
}

for (const folder of [OUT, "dist"]) rmSync(folder, { recursive: true, force: true });
const generator = fileURLToPath(import.meta.resolve("@grpc/proto-loader/build/bin/proto-loader-gen-types.js"));
const options = ["--longs=String", "--enums=String", "--defaults", "--grpcLib=@grpc/grpc-js", `--outDir=${OUT}`];
execFileSync(process.execPath, [generator, ...options, ...PROTOS], { stdio: "inherit" });
write("descriptor", protobuf.loadSync(PROTOS).toJSON());
write("schema", { postgresql: statements("postgresql"), mysql: statements("mysql") });
