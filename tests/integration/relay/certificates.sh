#!/usr/bin/env bash
# Writes certificates as people make them, and as nobody should: good-NAME.{crt,key} and bad-NAME.{crt,key}.
# The current directory has a CA as root.{crt,key}. ca.crt gets it, and the other CAs that are to be trusted.
set -euo pipefail
host=subjectAltName=IP:127.0.0.1
is_ca=basicConstraints=critical,CA:TRUE

# NAME ISSUER EXTENSIONS [OPTION...]. Without extensions, this gives version 1 up to OpenSSL 3.1.
issue() {
    local name=$1 issuer=$2 extensions=$3 signer=(-CA "$2.crt" -CAkey "$2.key" -set_serial "$RANDOM$RANDOM")
    shift 3
    [ -f "$name.key" ] || openssl ecparam -genkey -name prime256v1 -out "$name.key"
    [ "$issuer" != self ] || signer=(-signkey "$name.key")
    if [ -n "$extensions" ]; then
        tr ' ' '\n' <<< "$extensions" > "$name.cnf"
        signer+=(-extfile "$name.cnf")
    fi
    openssl req -new -key "$name.key" -subj "/CN=${SUBJECT:-$name}" | openssl x509 -req -days 2 "${signer[@]}" "$@" -out "$name.crt"
    [ "$issuer" = self ] || [ -z "${issuer##*root}" ] || cat "$issuer.crt" >> "$name.crt"
}

openssl genrsa -out v1-root.key 2048
issue v1-root self ""
issue expired-root self "$is_ca" -days -1
issue no-ca-root self basicConstraints=CA:FALSE
issue limited-root self "$is_ca nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0,permitted;DNS:example.com"
issue good-trusted-itself self "$host"
cat root.crt ./*-root.crt good-trusted-itself.crt > ca.crt

issue good-v1 root ""
issue good-v1-of-v1-ca v1-root ""
issue good-of-v1-ca v1-root "$host" -sha512
issue good-pss v1-root "$host" -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
issue good-ca-true root "$host $is_ca keyUsage=keyCertSign"
issue good-any-usage root "$host extendedKeyUsage=anyExtendedKeyUsage"
issue good-policy root "$host certificatePolicies=critical,1.2.3.4 1.2.3.5=ASN1:NULL"
issue good-odd-names root "$host,DNS:under_score,DNS:*,DNS:127.0.0.1"
issue good-within-limits limited-root "$host,DNS:etcd.example.com"
issue first root "$is_ca,pathlen:1"
issue second first "$is_ca"
issue good-chain second "$host"
issue good-v1-chain second ""
issue good-chain-with-root first "$host"
cat root.crt >> good-chain-with-root.crt
openssl genrsa -traditional -out good-pkcs1.key 3072
openssl genpkey -algorithm ed25519 -out good-ed25519.key
openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-384 -out good-p384.key
for name in pkcs1 ed25519 p384 mislabelled one-file; do issue "good-$name" root "$host"; done
sed -i 's/EC PRIVATE/PRIVATE/' good-mislabelled.key
{ openssl x509 -in good-one-file.crt -text; cat good-one-file.key; } | sed 's/$/ \r/' > both
tee good-one-file.crt < both > good-one-file.key

issue bad-self-signed self "$host"
SUBJECT=v1-root issue forged-root self "$is_ca"
issue bad-signature forged-root "$host"
issue bad-v1-signature forged-root ""
issue bad-expired root "$host" -days -1
issue bad-v1-expired root "" -days -1
issue bad-of-expired-ca expired-root "$host"
issue bad-of-no-ca no-ca-root "$host"
issue bad-usage root "$host extendedKeyUsage=codeSigning"
issue bad-critical root "$host 1.2.3.5=critical,ASN1:NULL"
issue bad-sha1 v1-root "$host" -sha1
issue bad-beyond-limits limited-root "$host,DNS:notexample.com"
issue bad-address-beyond-limits limited-root "$host,IP:10.0.0.1"
issue bad-of-leaf good-any-usage "$host"
issue bad-of-v1-leaf good-v1 "$host"
issue third second "$is_ca"
issue bad-path-length third "$host"
issue signs-nothing root "$is_ca keyUsage=digitalSignature"
issue bad-of-ca-that-signs-nothing signs-nothing "$host"
issue for-mail root "$is_ca extendedKeyUsage=emailProtection"
issue bad-of-ca-for-mail for-mail "$host"
issue expired root "$is_ca" -days -1
issue bad-of-expired-intermediate expired "$host"

issue only-server root "$host extendedKeyUsage=serverAuth"
issue only-client root "$host extendedKeyUsage=clientAuth"
issue other-host root subjectAltName=IP:127.0.0.2,DNS:api.example.com

touch index
printf '[ca]\ndefault_ca=it\n[it]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=1\ncrlnumber=number\n' > ca.conf
echo 01 > number
openssl ca -config ca.conf -cert root.crt -keyfile root.key -revoke good-v1.crt
openssl ca -config ca.conf -cert root.crt -keyfile root.key -gencrl | openssl crl -outform der -out v1-revoked.crl
